// This file is compiled against the installed package and the real ORMs, and is never run.
// It checks that each handle keeps the type that its ORM gives it.
import { Client, Database, drizzle, knex, kysely, mysql2, pg, prisma, type Session, sequelize, typeorm } from "@decree-tx/client";
import type { Prisma, PrismaClient } from "@prisma/client";
import type { MySql2Database } from "drizzle-orm/mysql2";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import { integer, pgTable, withReplicas } from "drizzle-orm/pg-core";
import type { PostgresJsDatabase } from "drizzle-orm/postgres-js";
import type { Knex } from "knex";
import type { Kysely, Transaction as KyselyTransaction } from "kysely";
import type { Pool as CallbackPool } from "mysql2";
import type { Pool as MysqlPool, PoolConnection } from "mysql2/promise";
import type { Pool, PoolClient } from "pg";
import type { Sequelize, Transaction as SequelizeTransaction } from "sequelize";
import type { DataSource, EntityManager } from "typeorm";
import { initializeTransactionalContext } from "typeorm-transactional";

// This is false if only one of the types is any.
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;

export function placeOrder(decree: Client, db: PrismaClient, k: Knex, pool: Pool): Promise<bigint> {
  return decree.transaction({ key: "order-4711", orders: prisma(db), billing: knex(k), stock: pg(pool) }, async (handles) => {
    const { orders, tx } = handles;
    true satisfies Same<typeof handles.billing, Knex.Transaction>;
    true satisfies Same<typeof handles.stock, PoolClient>;
    orders satisfies Prisma.TransactionClient;
    // @ts-expect-error Options are not handles.
    void handles.key;
    // @ts-expect-error The column is not a number.
    await orders.item.create({ data: { id: 1, note: 2 } });
    const payment = await tx.prepare<{ id: string }>("payments", { cents: 1999 });
    return (await orders.item.create({ data: { id: 1, note: payment.id } })).id;
  });
}

export async function settings(decree: Client, pool: Pool): Promise<void> {
  await decree.transaction({ attempts: 3, isolation: "serializable", lockTimeoutMs: 500, stock: pg(pool) }, (handles) => {
    true satisfies Same<keyof typeof handles, "stock" | "tx">;
    return handles.stock.query("SELECT 1");
  });
  await decree.join("", { isolation: "serializable", lockTimeoutMs: 500, stock: pg(pool) }, ({ stock }) => stock satisfies PoolClient);
  await decree.transaction({ labels: { order: 4711, user: undefined }, stock: pg(pool) }, (handles) => {
    true satisfies Same<keyof typeof handles, "stock" | "tx">;
    handles.tx.label({ total: 10n });
  });
  // @ts-expect-error A pool needs its adapter.
  await decree.transaction({ stock: pool }, () => {});
  // @ts-expect-error There is no such level.
  await decree.transaction({ isolation: "snapshot" }, () => {});
  const participants = { attempts: pg(pool), isolation: pg(pool), lockTimeoutMs: pg(pool) };
  await decree.transaction(participants, (handles) => handles satisfies Record<keyof typeof participants, PoolClient>);
  await decree.join("", participants, (handles) => handles satisfies Record<keyof typeof participants, PoolClient>);
}

export async function total(decree: Client): Promise<string | undefined> {
  const { results } = await decree.read<{ orders: { sum: { total: string }[] } }>({ orders: { name: "sum" } });
  // @ts-expect-error The read has no such participant.
  void results.billing;
  return results.orders.sum[0]?.total;
}

type Tables = { item: { id: number } };

export async function handleTypes(decree: Client, pool: MysqlPool, source: DataSource, s: Sequelize, k: Kysely<Tables>): Promise<void> {
  await decree.transaction({ a: mysql2(pool), b: typeorm(source), c: sequelize(s), d: kysely(k) }, ({ a, b, c, d }) => {
    true satisfies Same<typeof a, PoolConnection>;
    true satisfies Same<typeof b, EntityManager>;
    true satisfies Same<typeof c, SequelizeTransaction>;
    true satisfies Same<typeof d, KyselyTransaction<Tables>>;
    // @ts-expect-error There is no such table.
    d.selectFrom("missing");
    return [a, b, c];
  });
}

export function wrongArguments(pool: CallbackPool, manager: EntityManager): void {
  // @ts-expect-error A callback pool needs promise().
  mysql2(pool);
  mysql2(pool.promise());
  // @ts-expect-error A manager may be in a transaction.
  typeorm(manager);
  // @ts-expect-error It has a transaction method, but is not a Drizzle database.
  drizzle(manager);
}

export const schema = { item: pgTable("item", { id: integer("id").primaryKey() }) };
type DrizzleTransaction<D extends { transaction(run: never): unknown }> = Parameters<Extract<Parameters<D["transaction"]>[0], (tx: never) => unknown>>[0];

export async function drizzleTypes(decree: Client, db: NodePgDatabase<typeof schema>, my: MySql2Database): Promise<void> {
  await decree.transaction({ a: drizzle(db), b: drizzle(my), c: drizzle(withReplicas(db, [db])) }, async ({ a, b, c }) => {
    true satisfies Same<typeof a, DrizzleTransaction<typeof db>>;
    true satisfies Same<typeof b, DrizzleTransaction<typeof my>>;
    true satisfies Same<typeof c, typeof a>;
    const items = await a.query.item.findMany();
    items satisfies { id: number }[];
    // @ts-expect-error The schema has no such table.
    void a.query.missing;
    // @ts-expect-error MySQL has no DISTINCT ON.
    void b.selectDistinctOn;
    return c.query.item.findFirst();
  });
}

export async function ownAdapter(decree: Client, open: () => Promise<Session<Date>>): Promise<void> {
  await decree.transaction({ own: new Database("postgres", open) }, ({ own }) => [own, true satisfies Same<typeof own, Date>]);
  // @ts-expect-error There is no such dialect.
  new Database("sqlite", open);
}

export async function ambient(decree: Client, source: DataSource, db: PostgresJsDatabase): Promise<void> {
  const orders = typeorm(source, { transactional: initializeTransactionalContext() });
  await decree.transaction({ orders, billing: drizzle(db), ambient: true }, (handles) => {
    true satisfies Same<keyof typeof handles, "orders" | "billing" | "tx">;
    return handles.billing.execute("SELECT 1");
  });
}
