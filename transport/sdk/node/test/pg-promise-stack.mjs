import initialize from "pg-promise";
import { pgPromise } from "./pg-promise-adapter.mjs";

const connect = initialize({ noWarnings: true });

// A stack opens a pool of max connections. root is what the adapter takes, and plain runs work in the ORM's own transaction.
// The other functions get either a transaction or root: read returns a row or nothing, and rows returns an array.
export const stacks = {
  "pg-promise"(url, { max }) {
    const root = connect({ connectionString: url, max });
    return {
      root,
      adapter: pgPromise,
      insert: async (db, id, note) => db.none("INSERT INTO item (id, note) VALUES ($1, $2)", [id, note]),
      read: async (db, id) => db.oneOrNone("SELECT note FROM item WHERE id = $1", [id]),
      raw: async (db, sql) => db.any(sql),
      rows: async (db, sql) => db.any(sql),
      plain: (work) => root.tx(work),
      close: () => root.$pool.end(),
    };
  },
};
