// In a simulation, a branch is an ordinary transaction on the test's own database, which ends after the simulated decision.
import { override } from "./adapters/driver.js";
import type { Transport } from "./connection.js";
import { type BlockContext, Database, type Dialect, type Isolation, type Session } from "./database.js";
import { DamagedError, RefusedError } from "./errors.js";
import type { BlockSettings } from "./options.js";
import { activeSimulation, type SimulatedCluster } from "./simulation.js";
import type { BranchSQL } from "./templates.js";

/** What a function receives for each database if the simulation has none. */
const mocks = new WeakMap<Database, () => object>();

/** Returns an adapter that also accepts a mock of its ORM, while a simulation without databases is active. */
export function acceptingMocks<A extends (orm: never, options?: never) => Database>(adapter: A, handleOf = (orm: object) => orm): A {
  return ((orm: never, options?: never) => {
    const refuse = () => Promise.reject(new RefusedError("this adapter was created in a simulation without databases, which has ended; create it again"));
    const database = activeSimulation()?.hasDatabases === false ? new Database("postgres", refuse, { ambient: true }) : adapter(orm, options);
    mocks.set(database, () => handleOf(orm));
    return database;
  }) as A;
}

/** Returns the connection and the settings with which a block runs in a simulation. */
export function simulatedBlock(cluster: SimulatedCluster, settings: BlockSettings): [Transport, BlockSettings] {
  const databases = settings.databases.map(([name, database]): [string, Database] => {
    const open = (block: BlockContext) => (cluster.hasDatabases ? openLocal(name, database, block) : Promise.resolve(openMock(name, database)));
    return [name, new Database(database.dialect, open, { ambient: database.ambient })];
  });
  const statements = new Map(databases.map(([name, { dialect }]) => [name, statementsFor(dialect, settings.branchOptions.isolation)]));
  return [cluster.connect(statements), { ...settings, databases }];
}

function statementsFor(dialect: Dialect, isolation?: Isolation): BranchSQL {
  const level = isolation ? [`SET TRANSACTION ISOLATION LEVEL ${isolation}`] : [];
  // Like PREPARE TRANSACTION, this fails if a deferred constraint is violated or if the function has caught an SQL error.
  return dialect === "postgres" ? { dialect, begin: level, prepare: ["SET CONSTRAINTS ALL IMMEDIATE"] } : { dialect, begin: [...level, "BEGIN"] };
}

/**
 * The library would close a managed session before the decision, when its transaction is normally empty. Here that would commit
 * it, so the session is presented as unmanaged. For the same reason, a failed COMMIT matters here.
 */
async function openLocal(name: string, database: Database, block: BlockContext): Promise<Session> {
  const session = await database.open(block);
  let damage: DamagedError | undefined;
  const noteFailedCommit = (error: unknown): never => {
    damage ??= new DamagedError(block.txid, "committed", `the simulation could not commit in "${name}"`, error);
    throw error;
  };
  return override(session, {
    handle: session.handle,
    async execute(sql) {
      const statements = database.managed ? sql.replace(/^(BEGIN(;\n|$)|COMMIT$|ROLLBACK$)/, "") : sql;
      if (statements === "COMMIT") await session.execute(statements).catch(noteFailedCommit);
      else if (statements) await session.execute(statements);
    },
    async close(failure, dirty) {
      const closed = Promise.try(() => session.close(failure, dirty));
      await (database.managed && !failure ? closed.catch(noteFailedCommit) : closed);
    },
    async afterCommit() {
      if (!damage) return session.afterCommit?.();
      await Promise.allSettled([session.afterRollback?.(damage)]);
      throw damage;
    },
  } satisfies Session);
}

function openMock(name: string, database: Database): Session {
  const handleOf = mocks.get(database);
  if (!handleOf) throw new RefusedError(`the adapter of "${name}" is not built in, so it needs a database; remove the option databases: false`);
  return { handle: handleOf(), unwrapped: true, execute: () => Promise.resolve(), close() {} };
}
