// typeorm-transactional sends every repository to the manager in its own context, and keeps its hooks in an emitter there.
// An ambient block sets both, as a method with Propagation.REQUIRES_NEW does.
import { AsyncLocalStorage } from "node:async_hooks";
import { EventEmitter } from "node:events";
import type { BlockContext } from "../database.js";
import { RefusedError } from "../errors.js";
import { missingPrivateName, requirePrivateNames } from "../private-names.js";
import { warnOnce } from "../warnings.js";

/** The storage driver of typeorm-transactional. */
export interface TransactionalContext {
  get(key: string): unknown;
  set(key: string, value: unknown): void;
  run(work: () => Promise<void>): Promise<void>;
}

interface Module {
  getDataSourceByName(name: string): unknown;
  getTransactionalContext(): TransactionalContext;
  getEntityManagerByDataSourceName(context: object, name: string): unknown;
  getHookInContext(context: object): unknown;
}

const PLUGIN = "typeorm-transactional";
const MODULE = "typeorm-transactional/dist/common/index.js";
const SOURCE_NAME = "@transactional/data-source";
const HOOKS = "@transactional/hook";

let loaded: Promise<Module | undefined> | undefined;
/** The txid of the block to which an emitter belongs. */
const owners = new WeakMap<object, string>();
/** The drivers that fork has changed, and the stores that it has created. */
const forked = new WeakSet<object>();
/** The managers of blocks. */
const pinned = new WeakSet<object>();
/** The DataSources that watchMethods has changed. */
const watched = new WeakSet<object>();
/** The plugin's DataSources on which the calling code runs a block that is not ambient. */
const running = new AsyncLocalStorage<Set<object>>();

function load(): Promise<Module | undefined> {
  return (loaded ??= (import(/* webpackIgnore: true */ /* @vite-ignore */ MODULE) as Promise<Module>).catch(() => undefined));
}

/** Throws if the plugin has the DataSource, whose manager it replaces with a getter, but keeps its name in another property. */
export async function requireSourceName(source: object): Promise<void> {
  if (SOURCE_NAME in source || !Object.getOwnPropertyDescriptor(source, "manager")?.get) return;
  const module = await load();
  const isName = ({ value }: PropertyDescriptor) => typeof value === "string" && module?.getDataSourceByName?.(value) === source;
  if (Object.values(Object.getOwnPropertyDescriptors(source)).some(isName)) throw missingPrivateName(PLUGIN, SOURCE_NAME);
}

/** Throws unless the plugin reads its context with the keys that a block sets. */
function requireKeys(module: Module, name: string): void {
  requirePrivateNames(PLUGIN, module, { getEntityManagerByDataSourceName: "function", getHookInContext: "function" });
  const echo = { get: (key: string) => key };
  if (module.getEntityManagerByDataSourceName(echo, name) !== `${SOURCE_NAME}/${name}`) throw missingPrivateName(PLUGIN, `${SOURCE_NAME}/`);
  if (module.getHookInContext(echo) !== HOOKS) throw missingPrivateName(PLUGIN, HOOKS);
}

/** Returns the plugin if the DataSource was added to it. */
export async function findPlugin(source: object, block: BlockContext, context?: TransactionalContext): Promise<Plugin | undefined> {
  const name = Reflect.get(source, SOURCE_NAME) as string | undefined;
  if (name === undefined) return undefined;
  if (!context) {
    const module = await load();
    if (module?.getDataSourceByName(name) === source) {
      requireKeys(module, name);
      context = module.getTransactionalContext();
    }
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
  requirePrivateNames(PLUGIN, driver, { context: "object" });
  const { store, context } = driver as unknown as { store: { storage?: Map<string, unknown> }; context: unknown };
  if (!(context instanceof AsyncLocalStorage)) return driver.run(work);
  if (!forked.has(driver)) {
    requirePrivateNames(PLUGIN, driver, { store: "object" });
    requirePrivateNames(PLUGIN, store, { layers: "object" });
    const sample = Object.assign(Object.create(store) as object, { storage: new Map([[PLUGIN, true]]) });
    if (!context.run(sample, () => driver.get(PLUGIN))) throw missingPrivateName(PLUGIN, "storage");
    const run = driver.run.bind(driver);
    driver.run = (method) => (forked.has(context.getStore() as object) ? fork(driver, method) : run(method));
  }
  const copy = Object.assign(Object.create(store) as object, { layers: [], storage: new Map(store.storage) });
  forked.add(driver).add(copy);
  return context.run(copy, work);
}

/**
 * Runs the function of a block, and warns if it cannot share a transaction with the plugin's methods. They begin theirs through
 * source.transaction, which an ambient block redirects.
 */
export function watchMethods(source: { transaction(...args: unknown[]): unknown }, block: BlockContext, work: () => Promise<void>): Promise<void> {
  if (block.ambient || !(SOURCE_NAME in source)) return work();
  if (!watched.has(source)) {
    watched.add(source);
    const transaction = source.transaction.bind(source);
    source.transaction = (...args) => {
      if (running.getStore()?.has(source)) {
        warnOnce("DECREE_COMMITS_ALONE", "a @Transactional() method or source.transaction() in a block commits on its own. "
          + "Set ambient: true on the block to include it.");
      }
      return transaction(...args);
    };
  }
  const sources = new Set(running.getStore()).add(source);
  return running.run(sources, work).finally(() => sources.clear());
}

/** Warns if the calling code is in a transaction of the plugin, which cannot undo the block. The transaction of another block is fine. */
export function warnInsideMethod(source: { manager: { queryRunner?: { isReleased: boolean } } }, block: BlockContext): void {
  const runner = SOURCE_NAME in source && !block.joined ? source.manager.queryRunner : undefined;
  if (!runner || runner.isReleased || pinned.has(source.manager)) return;
  warnOnce("DECREE_COMMITS_ALONE", "a block inside a @Transactional() method stays committed if the method fails later. "
    + "Call the method from an ambient block instead.");
}

/** Keeps the repositories of a block's handle in its branch, whichever transaction the plugin's context has. */
export function pinRepositories(source: object, manager: object): void {
  if (!(SOURCE_NAME in source)) return;
  pinned.add(manager);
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
