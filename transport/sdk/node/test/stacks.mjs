import * as decree from "@decree-tx/client";

// The pools are small so that sessions are reused. A hook needs the second connection.
export const POOL_SIZE = 2;

// Each stack opens a database and returns its root object, its adapter, its plain transaction,
// and the operations, which accept either the root object or a transaction.
export const stacks = {
  async pg(url, { max = POOL_SIZE } = {}) {
    const { Pool } = (await import("pg")).default;
    const root = new Pool({ connectionString: url, max }).on("error", console.error);
    return {
      root,
      adapter: decree.pg,
      insert: async (db, id, note) => db.query("INSERT INTO item (id, note) VALUES ($1, $2)", [id, note]),
      read: async (db, id) => (await db.query("SELECT note FROM item WHERE id = $1", [id])).rows[0],
      raw: async (db, sql) => db.query(sql),
      rows: async (db, sql) => (await db.query(sql)).rows,
      close: () => root.end(),
      async plain(work) {
        const client = (await root.connect()).on("error", console.error);
        try {
          await client.query("BEGIN");
          await work(client);
          await client.query("COMMIT");
        } catch (error) {
          await client.query("ROLLBACK");
          throw error;
        } finally {
          client.off("error", console.error).release();
        }
      },
    };
  },

  async knex(url, { max = POOL_SIZE } = {}) {
    const { default: knex } = await import("knex");
    // knex logs to standard output, which carries the responses.
    const log = { warn: console.error, error: console.error, deprecate: console.error };
    const root = knex({ client: url.startsWith("mysql:") ? "mysql2" : "pg", connection: url, pool: { min: 0, max }, log });
    return {
      root,
      adapter: decree.knex,
      insert: async (db, id, note) => db("item").insert({ id, note }),
      read: (db, id) => db("item").where({ id }).first(),
      raw: async (db, sql) => db.raw(sql),
      rows: (db, sql) => db.raw(sql).then((result) => result.rows ?? result[0]),
      afterCommit: (trx, hook) => trx.executionPromise.then(hook, () => {}),
      close: () => root.destroy(),
      plain: (work) => root.transaction(work),
    };
  },

  async prisma(url, { max = POOL_SIZE, ...options } = {}) {
    const { PrismaClient } = await import("@prisma/client");
    const { PrismaPg } = await import("@prisma/adapter-pg");
    const { Client } = (await import("pg")).default;
    // Prisma 6.19 never releases a connection whose COMMIT or ROLLBACK has failed, with or without decree.
    // The injected faults would soon empty its pool.
    class ReleasingClient extends Client {
      query(config, ...rest) {
        const result = super.query(config, ...rest);
        if (config.text === "COMMIT" || config.text === "ROLLBACK") result?.catch(() => this.release(true));
        return result;
      }
    }
    return prismaStack(new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max, Client: ReleasingClient }), ...options }));
  },

  async prisma7(url, { max = POOL_SIZE, ...options } = {}) {
    const { PrismaClient, PrismaPg } = await import("./prisma7/index.mjs");
    return prismaStack(new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max }), ...options }));
  },
};

function prismaStack(root) {
  return {
    root,
    adapter: decree.prisma,
    insert: async (db, id, note) => db.item.create({ data: { id, note } }),
    read: (db, id) => db.item.findUnique({ where: { id } }),
    raw: async (db, sql) => db.$executeRawUnsafe(sql),
    rows: async (db, sql) => db.$queryRawUnsafe(sql),
    close: () => root.$disconnect(),
    plain: (work) => root.$transaction(work, { maxWait: 60_000, timeout: 600_000 }),
  };
}
