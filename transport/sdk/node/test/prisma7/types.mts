// Like ../types.mts, this file is only compiled.
import { Client, prisma } from "@decree-tx/client";
import type { Prisma, PrismaClient } from "@prisma/client";

export function placeOrder(decree: Client, db: PrismaClient): Promise<bigint> {
  return decree.transaction({ orders: prisma(db) }, async ({ orders }) => {
    orders satisfies Prisma.TransactionClient;
    return (await orders.$transaction((savepoint) => savepoint.item.create({ data: { id: 1, note: "tea" } }))).id;
  });
}
