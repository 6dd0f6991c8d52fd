// What the tests with real ORMs share. They run beside an installed copy of the package, with the same environment as scenario.mjs.
import { randomInt } from "node:crypto";
import { Client } from "@decree-tx/client";
import { stacks } from "./stacks.mjs";

export const decree = new Client();
export const url = process.env.BILLING_URL;
export const onMySQL = url.startsWith("mysql:");
export const newID = () => randomInt(2 ** 40, 2 ** 47);
export const refused = (message = /./) => ({ name: "RefusedError", message });
export const outOfStock = () => Promise.reject(new Error("out of stock"));

/** Returns a promise that its method open resolves. */
export function gate() {
  let open;
  return Object.assign(new Promise((resolve) => (open = resolve)), { open });
}

/** Like open, but closes the stack after the test. */
export async function openFor(t, name, options) {
  const db = await open(name, options);
  t.after(() => db.close());
  return db;
}

/** Opens a stack on "billing", and adds functions that run a block or a joined block on it and look for a committed row. */
export async function open(name, options) {
  const db = await stacks[name](url, { max: 2, ...options });
  return {
    ...db,
    run: (work, settings) => decree.transaction({ billing: db.adapter(db.root), ...settings }, work),
    join: (work, settings) => decree.transaction({}, ({ tx }) => decree.join(tx.header, { billing: db.adapter(db.root), ...settings }, work)),
    exists: async (id) => Boolean(await db.read(db.root, id)),
  };
}
