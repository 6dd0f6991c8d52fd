// In this workspace, these names resolve to Prisma 7.
export { PrismaPg } from "@prisma/adapter-pg";
export { PrismaClient } from "@prisma/client";
export { readReplicas } from "@prisma/extension-read-replicas";
