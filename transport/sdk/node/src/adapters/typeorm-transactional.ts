// typeorm-transactional sends every repository to the manager in its own context, and keeps its hooks in an emitter there.
// A block sets both, as a method with Propagation.REQUIRES_NEW does.
import { AsyncLocalStorage } from "node:async_hooks";
import { EventEmitter } from "node:events";
import { createRequire } from "node:module";
import { activeBlock } from "../ambient.js";
import type { BlockContext } from "../database.js";
import { RefusedError } from "../errors.js";
import { allOrNothing, type Operation, owningMethod } from "../partial-writes.js";
import { type Method, missingPrivateName, replaceMethod, requirePrivateNames, wrapMethod } from "../private-names.js";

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
/** The block to which an emitter or a manager belongs. */
const owners = new WeakMap<object, BlockContext>();
/** The stores that fork has created. */
const forked = new WeakSet<object>();
/** The call of the driver's run method that is on the stack. */
let starting: Operation | undefined;

/** The plugin is CommonJS, so this is the application's copy even if it was imported. Jest would refuse import(). */
function load(): Promise<Module | undefined> {
  return (loaded ??= Promise.try(() => createRequire(__filename)(MODULE) as Module).catch(() => undefined));
}

/** Throws unless the plugin reads its context with the keys that a block sets. */
function requireKeys(module: Module, name: string): void {
  requirePrivateNames(PLUGIN, module, { getEntityManagerByDataSourceName: "function", getHookInContext: "function" });
  const echo = { get: (key: string) => key };
  if (module.getEntityManagerByDataSourceName(echo, name) !== `${SOURCE_NAME}/${name}`) throw missingPrivateName(PLUGIN, `${SOURCE_NAME}/`);
  if (module.getHookInContext(echo) !== HOOKS) throw missingPrivateName(PLUGIN, HOOKS);
}

/** Returns the plugin if the DataSource was added to it, or null if its context is out of reach, so that nothing can be redirected. */
export async function findPlugin(source: object, block: BlockContext, context?: TransactionalContext): Promise<Plugin | undefined | null> {
  const name = Reflect.get(source, SOURCE_NAME) as string | undefined;
  if (name === undefined) {
    // The plugin replaces the manager of its DataSources with a getter, and may keep their name in another property.
    const module = Object.getOwnPropertyDescriptor(source, "manager")?.get && await load();
    const isName = ({ value }: PropertyDescriptor) => typeof value === "string" && module?.getDataSourceByName?.(value) === source;
    if (module && Object.values(Object.getOwnPropertyDescriptors(source)).some(isName)) throw missingPrivateName(PLUGIN, SOURCE_NAME);
    return undefined;
  }
  if (!context) {
    const module = await load();
    if (module?.getDataSourceByName(name) === source) {
      requireKeys(module, name);
      context = module.getTransactionalContext();
    }
  }
  if (context) return new Plugin(context, `${SOURCE_NAME}/${name}`, block);
  if (!block.ambient) return null;
  const advice = "pass the result of initializeTransactionalContext() as typeorm(source, { transactional })";
  throw new RefusedError(`the application's copy of typeorm-transactional cannot be imported; ${advice}`, block.txid);
}

class Plugin {
  readonly #hooks = new EventEmitter().setMaxListeners(0);
  #manager?: object;

  constructor(private readonly context: TransactionalContext, private readonly key: string, private readonly block: BlockContext) {
    owners.set(this.#hooks, block);
    // The plugin must use the pool once the function has taken a handle or has ended.
    wrapMethod(PLUGIN, context, "get", (get) => function (name: string) {
      const value = get.call(this, name) as object;
      if (name === HOOKS) return value;
      // A method first looks for the transaction of its own DataSource.
      if (starting && !("branch" in starting)) starting.branch = owners.get(value);
      return owners.get(value)?.redirecting() === false ? undefined : value;
    });
    replaceMethod(PLUGIN, context, "run", trackMethods);
    // The plugin adds hooks with this method. Those of a failed method see a rollback even if the block commits, because it has no writes left.
    this.#hooks.once = (event, hook) => {
      if (block.joined && event !== "rollback") {
        block.fail(new RefusedError("runOnTransactionCommit and runOnTransactionComplete are not available in a joined transaction, which ends before the decision"));
      }
      const method = owningMethod();
      return this.#hooks.on(event === "end" ? "end" : "outcome", (cause?: Error) => {
        const failure = cause ? { cause } : method?.failure;
        if (event === "end" || event === (failure ? "rollback" : "commit")) (hook as Method)(failure?.cause);
      });
    };
  }

  run(manager: object, work: () => Promise<void>): Promise<void> {
    owners.set(manager, this.block);
    return fork(this.context, () => {
      this.context.set(this.key, (this.#manager = manager));
      this.context.set(HOOKS, this.#hooks);
      return work();
    });
  }

  /** A method that starts a separate transaction or suspends this one gets hooks of its own. */
  suspended(): boolean {
    const hooks = this.context.get(HOOKS);
    return Boolean(this.#manager && hooks && owners.get(hooks)?.txid !== this.block.txid);
  }

  end(failure?: Error): void {
    setImmediate(() => {
      this.#hooks.emit("outcome", failure);
      this.#hooks.emit("end", failure);
    });
  }
}

/** A method that takes part must end before the block. One that leaves the block does so at once, in a nested call that sets new hooks. */
function trackMethods(run: Method) {
  return function (this: TransactionalContext & { context?: { getStore?(): object } }, method: () => Promise<void>): Promise<void> {
    const [hooks, caller] = [this.get(HOOKS) as object, starting];
    const call: Operation = { name: "a @Transactional() method", isMethod: true };
    const unfinished = owners.get(hooks)?.redirecting() ? activeBlock()?.unfinished.add(call) : undefined;
    const tracked = () => {
      starting = call;
      const result = allOrNothing(call, method);
      starting = caller;
      for (const each of this.get(HOOKS) === hooks ? [] : [call, caller ?? call]) {
        unfinished?.delete(each);
        each.branch = undefined;
      }
      return result.finally(() => unfinished?.delete(call));
    };
    const work = unfinished ? tracked : method;
    return forked.has(this.context?.getStore?.() as object) ? fork(this, work) : run.call(this, work) as Promise<void>;
  };
}

/**
 * The driver for AsyncLocalStorage shares one store among all calls inside a method, so a separate transaction would capture
 * the block's concurrent writes. Each block, and each method inside one, therefore gets a copy.
 */
function fork(driver: TransactionalContext, work: () => Promise<void>): Promise<void> {
  requirePrivateNames(PLUGIN, driver, { context: "object" });
  const { store, context } = driver as unknown as { store: { storage?: Map<string, unknown> }; context: unknown };
  if (!(context instanceof AsyncLocalStorage)) return driver.run(work);
  requirePrivateNames(PLUGIN, driver, { store: "object" });
  requirePrivateNames(PLUGIN, store, { layers: "object" });
  const sample = Object.assign(Object.create(store) as object, { storage: new Map([[PLUGIN, true]]) });
  if (!context.run(sample, () => driver.get(PLUGIN))) throw missingPrivateName(PLUGIN, "storage");
  const copy = Object.assign(Object.create(store) as object, { layers: [], storage: new Map(store.storage) });
  forked.add(copy);
  return context.run(copy, work);
}

/** Throws if the calling code is in a transaction of the plugin, which could not undo the block. */
export function refuseInsideMethod(source: { manager: { queryRunner?: { isReleased: boolean } } }, block: BlockContext): void {
  const runner = SOURCE_NAME in source && !block.joined ? source.manager.queryRunner : undefined;
  if (!runner || runner.isReleased) return;
  const advice = "call the method from the block instead, or start the block in a method with Propagation.NOT_SUPPORTED";
  throw new RefusedError(`a block inside a @Transactional() method would stay committed if the method failed later; ${advice}`, block.txid);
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
