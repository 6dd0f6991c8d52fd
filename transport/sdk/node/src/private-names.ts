// The adapters read, wrap and assign members that their ORMs do not document. If a release of an ORM renames one, a query could
// leave its block without any error. The adapters therefore check such names before a block's function runs.
import { RefusedError } from "./errors.js";

type Kind = "function" | "object" | "number";
export type Method = (...args: unknown[]) => unknown;
type Wrapper<T> = (original: Method) => (this: T, ...args: never[]) => unknown;

const originals = new WeakMap<object, Map<string, Method>>();

/** Throws unless the object has each of the members, with that type. */
export function requirePrivateNames(orm: string, target: unknown, members: Record<string, Kind>): void {
  for (const [name, kind] of Object.entries(members)) {
    const member = (target as Record<string, unknown> | null | undefined)?.[name];
    if (typeof member !== kind || member === null) throw missingPrivateName(orm, name);
  }
}

/** Replaces a method of an object, and returns the original. Repeating the call has no effect. */
export function replaceMethod<T extends object>(orm: string, target: T, name: string, wrap: Wrapper<T>): Method {
  requirePrivateNames(orm, target, { [name]: "function" });
  if (!originals.get(target)?.has(name)) {
    const original = Reflect.get(target, name) as Method;
    originals.set(target, new Map(originals.get(target)).set(name, original));
    Reflect.set(target, name, wrap(original));
  }
  return originals.get(target)!.get(name)!;
}

/** Replaces a method in the base class that defines it, and so also for the objects that no block names. */
export function wrapMethod<T extends object>(orm: string, instance: T, name: string, wrap: Wrapper<T>): void {
  const prototype = Object.getPrototypeOf(instance) as T;
  if (name in prototype) wrapMethod(orm, prototype, name, wrap);
  else replaceMethod(orm, instance, name, wrap);
}

/** Returns the error for a name that is gone, or that no longer has its effect. */
export function missingPrivateName(orm: string, name: string): RefusedError {
  const advice = "install a version that decree's guide for Node lists, or upgrade @decree-tx/client";
  return new RefusedError(`this version of ${orm} is not supported, because its internal "${name}" is missing or has changed; ${advice}`);
}
