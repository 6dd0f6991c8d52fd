// typeorm-transactional sends every repository to the manager in its own context, and keeps its hooks in an emitter there.
// An ambient block sets both, as a method with Propagation.REQUIRES_NEW does.
import { AsyncLocalStorage } from "node:async_hooks";
import { EventEmitter } from "node:events";
import type { BlockContext } from "../database.js";
import { RefusedError } from "../errors.js";

/** The storage driver of typeorm-transactional. */
export interface TransactionalContext {
  get(key: string): unknown;
  set(key: string, value: unknown): void;
  run(work: () => Promise<void>): Promise<void>;
}

interface Module {
  getDataSourceByName(name: string): unknown;
  getTransactionalContext(): TransactionalContext;
}

const MODULE = "typeorm-transactional/dist/common/index.js";
const SOURCE_NAME = "@transactional/data-source";
const HOOKS = "@transactional/hook";

let loaded: Promise<Module | undefined> | undefined;
/** The txid of the block to which an emitter belongs. */
const owners = new WeakMap<object, string>();
/** The drivers that fork has changed, and the stores that it has created. */
const forked = new WeakSet<object>();

/** Returns the plugin if the DataSource was added to it. */
export async function findPlugin(source: object, block: BlockContext, context?: TransactionalContext): Promise<Plugin | undefined> {
  const name = Reflect.get(source, SOURCE_NAME) as string | undefined;
  if (name === undefined) return undefined;
  if (!context) {
    const module = await (loaded ??= (import(/* webpackIgnore: true */ /* @vite-ignore */ MODULE) as Promise<Module>).catch(() => undefined));
    if (module?.getDataSourceByName(name) === source) context = module.getTransactionalContext();
  }
  if (context) return new Plugin(context, `${SOURCE_NAME}/${name}`, block);
  const advice = "pass the result of initializeTransactionalContext() as typeorm(source, { transactional })";
  throw new RefusedError(`the application's copy of typeorm-transactional cannot be imported; ${advice}`, block.txid);
}

class Plugin {
  readonly #hooks = new EventEmitter().setMaxListeners(0);
  #manager?: object;

  constructor(private readonly context: TransactionalContext, private readonly key: string, private readonly block: BlockContext) {
    owners.set(this.#hooks, block.txid);
    this.#hooks.on("newListener", (event) => {
      if (!block.joined || event === "rollback") return;
      block.fail(new RefusedError("runOnTransactionCommit and runOnTransactionComplete are not available in a joined transaction, which ends before the decision"));
    });
  }

  run(manager: object, work: () => Promise<void>): Promise<void> {
    return fork(this.context, () => {
      this.context.set(this.key, (this.#manager = manager));
      this.context.set(HOOKS, this.#hooks);
      return work();
    });
  }

  /** A method that starts a separate transaction or suspends this one gets hooks of its own. */
  suspended(): boolean {
    const hooks = this.context.get(HOOKS);
    return Boolean(this.#manager && hooks && owners.get(hooks) !== this.block.txid);
  }

  /** The manager stays in the context, so that code which is still running cannot commit alone. */
  end(failure?: Error): void {
    setImmediate(() => {
      if (failure) this.#hooks.emit("rollback", failure);
      else this.#hooks.emit("commit");
      this.#hooks.emit("end", failure);
    });
  }
}

/**
 * The driver for AsyncLocalStorage shares one store among all calls inside a method, so a separate transaction would capture
 * the block's concurrent writes. Each block, and each method inside one, therefore gets a copy.
 */
function fork(driver: TransactionalContext, work: () => Promise<void>): Promise<void> {
  const { store, context } = driver as unknown as { store: { storage?: Map<string, unknown> }; context: unknown };
  if (!(context instanceof AsyncLocalStorage)) return driver.run(work);
  if (!forked.has(driver)) {
    const run = driver.run.bind(driver);
    driver.run = (method) => (forked.has(context.getStore() as object) ? fork(driver, method) : run(method));
  }
  const copy = Object.assign(Object.create(store) as object, { layers: [], storage: new Map(store.storage) });
  forked.add(driver).add(copy);
  return context.run(copy, work);
}

/** Keeps the repositories of a block's handle in its branch, whichever transaction the plugin's context has. */
export function pinRepositories(source: object, manager: object): void {
  if (!(SOURCE_NAME in source)) return;
  const pinResultOf = (target: object, name: string) => {
    const create = Reflect.get(target, name) as (...args: unknown[]) => object;
    const value = (...args: unknown[]) => {
      const repository = create.apply(target, args);
      if (!Object.hasOwn(repository, "extend")) pinResultOf(repository, "extend");
      return Object.defineProperty(repository, "manager", { value: manager });
    };
    Object.defineProperty(target, name, { value, configurable: true, writable: true });
  };
  for (const name of ["getRepository", "getTreeRepository", "withRepository"]) pinResultOf(manager, name);
}
