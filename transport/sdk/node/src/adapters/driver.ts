/** The part of a connection that pg and mysql2 have in common. */
export interface DriverConnection {
  query(sql: string): unknown;
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
}

/** Returns a view of an object in which some members are replaced. The object itself is shared through a pool, and does not change. */
export function override<T extends object>(target: T, members: object): T {
  return new Proxy(target, { get: (_, name): unknown => Reflect.get(Object.hasOwn(members, name) ? members : target, name) });
}

/** Returns the SQL in the first argument of a query method. */
export function sqlOf(query: unknown): string | undefined {
  if (typeof query === "string") return query;
  const config = query as { text?: string; sql?: string } | undefined;
  return config?.text ?? config?.sql;
}

/** Calls a connection's query method with the application's arguments. */
export function forward(connection: DriverConnection, args: unknown[]): unknown {
  return connection.query(...(args as [string]));
}

/** Without this listener, a connection that breaks between queries would crash the process. The next query reports the failure. */
export function ignoreError(): void {}
