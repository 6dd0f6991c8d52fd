// This file is compiled against the installed package and the real ORMs, and is never run.
// It checks that each handle keeps the type that its ORM gives it.
import { Client, knex, pg, prisma } from "@decree-tx/client";
import type { Prisma, PrismaClient } from "@prisma/client";
import type { Knex } from "knex";
import type { Pool, PoolClient } from "pg";

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;

export function placeOrder(decree: Client, db: PrismaClient, k: Knex, pool: Pool): Promise<bigint> {
  return decree.transaction({ key: "order-4711", orders: prisma(db), billing: knex(k), stock: pg(pool) }, async (handles) => {
    const { orders, tx } = handles;
    true satisfies Same<typeof handles.billing, Knex.Transaction>;
    true satisfies Same<typeof handles.stock, PoolClient>;
    orders satisfies Prisma.TransactionClient;
    // @ts-expect-error Options are not handles.
    void handles.key;
    // @ts-expect-error The model has no such column.
    await orders.item.create({ data: { id: 1, note: "tea", price: 2 } });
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
