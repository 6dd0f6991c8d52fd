import { RefusedError } from "./errors.js";
import { MAX_VALUE_BYTES } from "./labels.js";

/** The part of NestJS's ExecutionContext that this library reads. */
export interface NestContext {
  getType(): string;
  getArgs(): unknown[];
  getClass(): { name: string };
  getHandler(): { name: string };
}

/** Express keeps the route's template in route, and Fastify in routeOptions. */
interface Request {
  method: string;
  route?: { path?: unknown };
  routeOptions?: { url?: unknown };
}

/**
 * Returns the labels `app` and `route` for a NestJS handler, shortened so that the server accepts them. The route is the method and
 * the template, such as `POST /orders/:id`. A handler that does not serve HTTP is named as in `OrdersController.create`.
 */
export function nestLabels(app: string, context: NestContext): { app: string; route: string } {
  if (typeof app !== "string" || typeof context?.getHandler !== "function") {
    throw new TypeError("nestLabels() needs the application's name and the ExecutionContext");
  }
  const request = context.getType() === "http" ? (context.getArgs()[0] as Request) : undefined;
  const template = request?.route?.path ?? request?.routeOptions?.url;
  const route = typeof template === "string" ? `${request!.method} ${template}` : `${context.getClass().name}.${context.getHandler().name}`;
  return { app: shorten(app), route: shorten(route) };
}

/**
 * Runs a NestJS route inside a block's function, and makes the block abort if the client would get a response that does not depend on
 * the commit. A route that responds itself through `@Res()` is refused before it runs.
 */
export async function nestRoute<T>(context: NestContext, route: () => PromiseLike<T>): Promise<T> {
  if (context.getType() !== "http") return route();
  const advice = "return the response from the route, with @Res({ passthrough: true }) if it sets headers";
  if (respondsItself(context)) throw new RefusedError(`a route with @Res() or @Next() would respond before the commit; ${advice}`);
  const value = await route();
  // Express has the first property, and Fastify the second.
  const { headersSent, sent } = context.getArgs()[1] as { headersSent?: boolean; sent?: boolean };
  if (headersSent ?? sent) throw new RefusedError(`the route or a timeout has responded before the commit, so the block was aborted; ${advice}`);
  return value;
}

/** Reads what the decorators have recorded, as NestJS does. The key of an argument starts with its type: 1 is `@Res()`, and 2 is `@Next()`. */
function respondsItself(context: NestContext): boolean {
  const { getMetadata } = Reflect as { getMetadata?: (key: string, target: object, method: string) => unknown };
  const read = (key: string) => getMetadata?.(key, context.getClass(), context.getHandler().name);
  return !read("__responsePassthrough__") && Object.keys(read("__routeArguments__") ?? {}).some((key) => /^[12]:/.test(key));
}

/** encodeInto never writes part of a character. */
function shorten(text: string): string {
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(MAX_VALUE_BYTES)).read);
}
