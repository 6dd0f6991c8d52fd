// Versions 0.4.0 and 0.5.0 announce a block's outcome differently, and no behaviour suits the subscribers of both. In 0.5.0,
// event.manager is the block's handle. If it stayed usable after a rollback, a late write of the aborted block would commit alone.
import { warnOnce } from "../warnings.js";
import type { QueryRunner, Source } from "./typeorm.js";

type OutcomeEvent = "afterTransactionCommit" | "beforeTransactionRollback" | "afterTransactionRollback";
export type Subscriber = { [E in OutcomeEvent]?: unknown };

/** Names each subscriber that the option subscriberEvents affects. */
export function warnAboutSubscribers(subscribers: Subscriber[]): void {
  for (const [index, subscriber] of subscribers.entries()) {
    const changes = [];
    if (subscriber.afterTransactionCommit) changes.push("afterTransactionCommit also runs for each savepoint");
    if (subscriber.beforeTransactionRollback || subscriber.afterTransactionRollback) {
      changes.push("afterTransactionRollback also runs for each savepoint that a rollback undoes, and other code cannot use event.manager after a rollback");
    }
    if (changes.length === 0) continue;
    const className = (subscriber.constructor as { name: string } | undefined)?.name;
    const name = className && className !== "Object" ? className : `at index ${index}`;
    warnOnce("DECREE_TYPEORM_SUBSCRIBER", `the events of the TypeORM subscriber ${name} changed in decree 0.5.0: event.manager is the block's handle, `
      + `${changes.join(", ")}. To keep this, pass { subscriberEvents: "typeorm" } to typeorm(). For the events of 0.4.0, pass { subscriberEvents: "block" }.`);
  }
}

/** Announces the outcome of a whole block with the DataSource's own manager, which has the whole pool. */
export async function announceBlock(source: Source, queryRunner: QueryRunner, committed: boolean): Promise<void> {
  const notify = async (event: OutcomeEvent) => {
    const argument = { connection: source, dataSource: source, queryRunner, manager: source.manager };
    for (const subscriber of source.subscribers as { [E in OutcomeEvent]?: (event: object) => unknown }[]) await subscriber[event]?.(argument);
  };
  if (committed) return notify("afterTransactionCommit");
  // As in 0.4.0, the block does not wait for these.
  notify("beforeTransactionRollback").then(() => notify("afterTransactionRollback")).catch(() => {});
}
