import { Database, RefusedError, watchDriver } from "@decree-tx/client";

export function pgPromise(db) {
  if (!db.$pool) throw new RefusedError("pgPromise() needs the database, not a task or a transaction");
  watchDriver("postgres", db.$config.pgp.pg); // Blocks now refuse writes on other connections.
  return new Database("postgres", async (block) => {
    const connection = await db.connect();
    const { client } = connection;
    const execute = client.query.bind(client);
    // pg-promise sends every statement through this method, and sends none after done().
    client.query = (query, ...rest) => {
      block.check(query.text ?? query);
      return execute(query, ...rest);
    };
    return {
      handle: { ...connection, done: () => block.fail(new RefusedError("do not release this connection")) },
      execute,
      close(failure, dirty) {
        delete client.query;
        return connection.done(dirty);
      },
    };
  });
}
