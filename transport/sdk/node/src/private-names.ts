// The adapters read, wrap and assign members that their ORMs do not document. If a release of an ORM renames one, a query could
// leave its block without any error. The adapters therefore check such names before a block's function runs.
import { RefusedError } from "./errors.js";

type Kind = "function" | "object" | "number";

/** Throws unless the object has each of the members, with that type. */
export function requirePrivateNames(orm: string, target: unknown, members: Record<string, Kind>): void {
  for (const [name, kind] of Object.entries(members)) {
    const member = (target as Record<string, unknown> | null | undefined)?.[name];
    if (typeof member !== kind || member === null) throw missingPrivateName(orm, name);
  }
}

/** Returns the error for a name that is gone, or that no longer has its effect. */
export function missingPrivateName(orm: string, name: string): RefusedError {
  const advice = "install a version that decree's guide for Node lists, or upgrade @decree-tx/client";
  return new RefusedError(`this version of ${orm} is not supported, because its internal "${name}" is missing or has changed; ${advice}`);
}
