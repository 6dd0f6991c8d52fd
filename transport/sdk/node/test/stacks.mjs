import * as decree from "@decree-tx/client";

const onMySQL = (url) => url.startsWith("mysql:");

// Each stack opens a database with a pool of max connections. It returns its root object, its adapter,
// its plain transaction, and the operations, which accept either the root object or a transaction.
// nest runs work in the ORM's nested transaction, and only the library's own tests use it.
// hook makes the ORM call work from one of its hooks, and routes has the stack's further ways to write without a handle.
export const stacks = {
  async pg(url, { max }) {
    const root = await newPool(url, max);
    return {
      root,
      adapter: decree.pg,
      insert: async (db, id, note) => db.query("INSERT INTO item (id, note) VALUES ($1, $2)", [id, note]),
      read: async (db, id) => (await db.query("SELECT note FROM item WHERE id = $1", [id])).rows[0],
      raw: async (db, sql) => db.query(sql),
      rows: async (db, sql) => (await db.query(sql)).rows,
      routes: {
        "named/callback": (id) => new Promise((resolve, reject) => root.query("SELECT 1", () => {
          root.query("INSERT INTO item VALUES ($1, 'escape')", [id], (error) => (error ? reject(error) : resolve()));
        })),
      },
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

  async knex(url, { max }) {
    const { default: knex } = await import("knex");
    // knex logs to standard output, which carries the responses.
    const log = { warn: console.error, error: console.error, deprecate: console.error };
    const root = knex({ client: onMySQL(url) ? "mysql2" : "pg", connection: url, pool: { min: 0, max }, log });
    return {
      root,
      adapter: decree.knex,
      insert: async (db, id, note) => db("item").insert({ id, note }),
      read: (db, id) => db("item").where({ id }).first(),
      raw: async (db, sql) => db.raw(sql),
      rows: (db, sql) => db.raw(sql).then((result) => result.rows ?? result[0]),
      afterCommit: (trx, hook) => trx.executionPromise.then(hook, () => {}),
      hook: (trx, work) => new Promise((resolve, reject) => trx.raw("SELECT 1").on("query-response", () => resolve(work())).catch(reject)),
      nest: (trx, work) => trx.transaction(work),
      close: () => root.destroy(),
      plain: (work) => root.transaction(work),
    };
  },

  async prisma(url, { max, ...options }) {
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

  async prisma7(url, { max, ...options }) {
    const { PrismaClient, PrismaPg } = await import("./prisma7/index.mjs");
    return prismaStack(new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max }), ...options }));
  },

  // When "billing" is on MySQL, "orders" is still on PostgreSQL.
  async mysql2(url, { max, ...options }) {
    if (!onMySQL(url)) return stacks.pg(url, { max });
    const root = (await newPool(url, max, options)).promise();
    return {
      root,
      adapter: decree.mysql2,
      insert: async (db, id, note) => db.query("INSERT INTO item (id, note) VALUES (?, ?)", [id, note]),
      read: async (db, id) => (await db.execute("SELECT note FROM item WHERE id = ?", [id]))[0][0],
      raw: async (db, sql) => db.query(sql),
      rows: async (db, sql) => (await db.query(sql))[0],
      close: () => root.end(),
      async plain(work) {
        const connection = await root.getConnection();
        try {
          await connection.beginTransaction();
          await work(connection);
          await connection.commit();
        } catch (error) {
          await connection.rollback();
          throw error;
        } finally {
          connection.release();
        }
      },
    };
  },

  async drizzle(url, { max }) {
    const { eq, sql } = await import("drizzle-orm");
    const { drizzle } = await import(onMySQL(url) ? "drizzle-orm/mysql2" : "drizzle-orm/node-postgres");
    const { pgTable, mysqlTable, bigint, text, withReplicas } = await import(onMySQL(url) ? "drizzle-orm/mysql-core" : "drizzle-orm/pg-core");
    const item = (pgTable ?? mysqlTable)("item", { id: bigint("id", { mode: "number" }).primaryKey(), note: text("note") });
    const pool = await newPool(url, max);
    const root = drizzle(pool, { schema: { item }, mode: "default" });
    return {
      root,
      item,
      withReplicas,
      adapter: decree.drizzle,
      insert: async (db, id, note) => db.insert(item).values({ id, note }),
      read: async (db, id) => db.query.item.findFirst({ where: eq(item.id, id) }),
      raw: async (db, text) => db.execute(sql.raw(text)),
      rows: async (db, text) => db.execute(sql.raw(text)).then((result) => result.rows ?? result[0]),
      hook: drizzleHook,
      nest: (tx, work) => tx.transaction(work),
      close: () => (pool.promise?.() ?? pool).end(),
      plain: (work) => root.transaction(work),
    };
  },

  async "drizzle-postgres-js"(url, { max }) {
    const { eq, sql } = await import("drizzle-orm");
    const { drizzle } = await import("drizzle-orm/postgres-js");
    const { pgTable, bigint, text } = await import("drizzle-orm/pg-core");
    const item = pgTable("item", { id: bigint("id", { mode: "number" }).primaryKey(), note: text("note") });
    // Notices would go to standard output, and the injected faults would make the pool wait longer and longer before it reconnects.
    const pool = (await import("postgres")).default(url, { max, onnotice() {}, backoff: () => 0 });
    const root = drizzle(pool, { schema: { item } });
    // postgres.js describes a statement with parameters in a round trip of its own, which the suite would count against the library.
    const inline = (value) => sql`${value}`.inlineParams();
    return {
      root,
      item,
      adapter: decree.drizzle,
      insert: async (db, id, note) => db.insert(item).values({ id: inline(id), note: inline(note) }),
      read: async (db, id) => db.query.item.findFirst({ where: eq(item.id, id) }),
      raw: async (db, text) => db.execute(sql.raw(text)),
      rows: async (db, text) => db.execute(sql.raw(text)),
      hook: drizzleHook,
      nest: (tx, work) => tx.transaction(work),
      routes: { "named/tagged": async (id) => pool`${pool`INSERT INTO item`} VALUES (${id}, 'escape')` },
      close: () => pool.end({ timeout: 0 }),
      plain: (work) => root.transaction(work),
    };
  },

  "typeorm-ambient": async (url, options) => ({ ...(await stacks.typeorm(url, options)), ambient: true }),

  async typeorm(url, { max, ...options }) {
    const { DataSource, EntitySchema } = await import("typeorm");
    const item = new EntitySchema({ name: "item", columns: { id: { type: "bigint", primary: true }, note: { type: "varchar" } } });
    const root = await new DataSource({ type: onMySQL(url) ? "mysql" : "postgres", url, poolSize: max, entities: [item], ...options }).initialize();
    return {
      root,
      adapter: decree.typeorm,
      insert: async (db, id, note) => db.getRepository(item).insert({ id, note }),
      read: async (db, id) => db.getRepository(item).findOneBy({ id }),
      raw: async (db, sql) => db.query(sql),
      rows: async (db, sql) => db.query(sql),
      afterCommit(manager, hook) {
        // A subscriber that stayed would make the library refuse joined blocks.
        const remove = () => (root.subscribers = root.subscribers.filter((each) => each !== subscriber));
        const subscriber = { afterTransactionCommit: () => remove() && hook(), afterTransactionRollback: remove };
        root.subscribers.push(subscriber);
      },
      hook(_, work) {
        const subscriber = { beforeTransactionCommit: () => remove() && work(), afterTransactionRollback: () => void remove() };
        const remove = () => (root.subscribers = root.subscribers.filter((each) => each !== subscriber));
        root.subscribers.push(subscriber);
      },
      nest: (manager, work) => manager.transaction(work),
      close: () => root.destroy(),
      plain: (work) => root.transaction(work),
    };
  },

  async sequelize(url, { max, ...options }) {
    const { Sequelize, DataTypes } = await import("sequelize");
    const root = new Sequelize(url, { pool: { max }, logging: false, ...options });
    const item = root.define("item", { id: { type: DataTypes.BIGINT, primaryKey: true }, note: DataTypes.STRING }, { tableName: "item", timestamps: false });
    const on = (db) => ({ transaction: db === root ? undefined : db });
    return {
      root,
      item,
      adapter: decree.sequelize,
      insert: (db, id, note) => item.create({ id, note }, on(db)),
      read: (db, id) => item.findByPk(id, on(db)),
      raw: (db, sql) => root.query(sql, on(db)),
      rows: (db, sql) => root.query(sql, { ...on(db), type: "SELECT" }),
      afterCommit: (transaction, hook) => transaction.afterCommit(hook),
      hook(transaction, work) {
        item.afterFind("once", () => item.removeHook("afterFind", "once") && work());
        return item.findByPk(0, { transaction });
      },
      routes: { "second/null": (id) => item.create({ id, note: "escape" }, { transaction: null }) },
      nest: (transaction, work) => root.transaction({ transaction }, work),
      close: () => root.close(),
      plain: (work) => root.transaction(work),
    };
  },

  async kysely(url, { max, ...options }) {
    const { Kysely, MysqlDialect, PostgresDialect, sql } = await import("kysely");
    const pool = await newPool(url, max);
    const root = new Kysely({ dialect: new (onMySQL(url) ? MysqlDialect : PostgresDialect)({ pool, ...options }) });
    return {
      root,
      adapter: decree.kysely,
      insert: async (db, id, note) => db.insertInto("item").values({ id, note }).execute(),
      read: async (db, id) => db.selectFrom("item").select("note").where("id", "=", id).executeTakeFirst(),
      raw: async (db, text) => sql.raw(text).execute(db),
      rows: async (db, text) => (await sql.raw(text).execute(db)).rows,
      hook: (trx, work) => sql`SELECT 1`.execute(trx.withPlugin({ transformQuery: ({ node }) => node, transformResult: ({ result }) => work().then(() => result) })),
      nest: (trx, work) => trx.transaction().execute(work),
      close: () => root.destroy(),
      plain: (work) => root.transaction().execute(work),
    };
  },

  "pg-promise": async (url, options) => (await import("./pg-promise-stack.mjs")).stacks["pg-promise"](url, options),
};

/** Returns a pg Pool or a callback pool of mysql2. */
async function newPool(url, max, options) {
  if (onMySQL(url)) return (await import("mysql2")).default.createPool({ uri: url, connectionLimit: max, ...options });
  const { Pool } = (await import("pg")).default;
  return new Pool({ connectionString: url, max }).on("error", console.error);
}

/** Drizzle's only hook is its logger. */
function drizzleHook(tx, work) {
  return new Promise((resolve, reject) => {
    const { logger } = tx.session;
    tx.session.logger = { logQuery: () => (tx.session.logger = logger) && resolve(work()) };
    tx.execute("SELECT 1").catch(reject);
  });
}

function prismaStack(root) {
  return {
    root,
    adapter: decree.prisma,
    insert: async (db, id, note) => db.item.create({ data: { id, note } }),
    read: (db, id) => db.item.findUnique({ where: { id } }),
    raw: async (db, sql) => db.$executeRawUnsafe(sql),
    rows: async (db, sql) => db.$queryRawUnsafe(sql),
    hook: (_, work) => root.$extends({ query: { item: { count: ({ args, query }) => work().then(() => query(args)) } } }).item.count({ where: { id: 0 } }),
    close: () => root.$disconnect(),
    plain: (work) => root.$transaction(work, { maxWait: 60_000, timeout: 600_000 }),
  };
}
