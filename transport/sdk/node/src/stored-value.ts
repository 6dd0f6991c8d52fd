// A block with a key stores its function's value in decree's log, and a replay returns that JSON.
import { createRequire } from "node:module";
import { RefusedError } from "./errors.js";

type Rule = { options?: { toClassOnly?: boolean; toPlainOnly?: boolean; groups?: string[] } };

/** The record of class-transformer's decorators, which NestJS applies to a response only after the block. */
interface Decorators {
  getStrategy(type: object): string;
  findExcludeMetadata(type: object, property: string): Rule | undefined;
  findExposeMetadata(type: object, property: string): Rule | undefined;
  findTransformMetadatas(type: object, property: string, direction: number): Rule[];
}

// The server's limit for a stored value, which is checked here before anything is prepared.
const MAX_VALUE_BYTES = 4096;
// This is TransformationType.CLASS_TO_PLAIN.
const TO_PLAIN = 1;
/** The copies of class-transformer that can have decorated each class. A search of the loaded modules takes about a millisecond. */
const decoratorsOf = new WeakMap<object, Decorators[]>();

/** Returns the JSON form of the value that a replay will return. */
export function storable(value: unknown): unknown {
  const problem = "with a key, the function's return value is stored for replays and must be JSON of at most 4 KiB";
  let text: string | undefined;
  try {
    text = JSON.stringify(value, refuseHidden);
  } catch (cause) {
    throw cause instanceof RefusedError ? cause : new RefusedError(`${problem}: ${String(cause)}`, undefined, { cause });
  }
  if (text === undefined) return undefined;
  if (Buffer.byteLength(text) > MAX_VALUE_BYTES) throw new RefusedError(problem);
  return JSON.parse(text);
}

/** A replayed value is a plain object, so no serializer could remove the property from it. */
function refuseHidden(this: object, property: string, value: unknown): unknown {
  const type = (Object.getPrototypeOf(this) as object | null)?.constructor;
  if (typeof type !== "function" || type === Object || type === Array || value === undefined) return value;
  if (!decoratorsOf.has(type)) decoratorsOf.set(type, loadedDecorators());
  if (!decoratorsOf.get(type)!.some((each) => hides(each, type, property))) return value;
  const advice = "return instanceToPlain(value), or in NestJS list ClassSerializerInterceptor after the interceptor that runs the block";
  throw new RefusedError(`with a key, the function's return value is stored for replays, but class-transformer hides its property ${type.name}.${property}; ${advice}`);
}

function hides(decorators: Decorators, type: object, property: string): boolean {
  const forResponses = (rule?: Rule) => (rule?.options?.toClassOnly && !rule.options.toPlainOnly ? undefined : rule);
  const exposed = forResponses(decorators.findExposeMetadata(type, property));
  if (exposed ? exposed.options?.groups?.length : decorators.getStrategy(type) === "excludeAll") return true;
  // A transformation for both directions usually cleans up a request, which is no reason to refuse its DTO.
  const masked = decorators.findTransformMetadatas(type, property, TO_PLAIN).some(({ options }) => options?.toPlainOnly);
  return masked || Boolean(forResponses(decorators.findExcludeMetadata(type, property)));
}

function loadedDecorators(): Decorators[] {
  const modules = createRequire(process.execPath).cache as Record<string, { exports: { defaultMetadataStorage?: Decorators } }>;
  const paths = Object.keys(modules).filter((path) => /class-transformer.cjs.storage\.js$/.test(path));
  return paths.flatMap((path) => modules[path]!.exports.defaultMetadataStorage ?? []);
}
