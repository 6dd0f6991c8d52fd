/** Names and values by which a transaction can be found, such as `{ order: 4711 }`. Values become text, and null or undefined is left out. */
export type Labels = Record<string, string | number | bigint | boolean | null | undefined>;

/** The API's form of labels. It is undefined if there are none, so that requests omit the field. */
export type LabelTexts = Record<string, string> | undefined;

// The server's limit for a value.
const MAX_VALUE_BYTES = 256;

/** Converts the values to text. The server checks the limits. */
export function labelTexts(labels: Labels | undefined): LabelTexts {
  if (labels === undefined) return undefined;
  if (Object.prototype.toString.call(labels) !== "[object Object]") throw new TypeError("labels must be an object, such as { order: 4711 }");
  const entries = Object.entries(labels).filter(([, value]) => value !== undefined && value !== null);
  return entries.length > 0 ? Object.fromEntries(entries.map(([name, value]) => [sendable(name), sendable(String(value))])) : undefined;
}

/** An enormous text or half a surrogate pair would make the server reject the whole request, even an abort. A cut text is still invalid. */
function sendable(text: string): string {
  return text.slice(0, 4 * MAX_VALUE_BYTES).toWellFormed();
}

/** The part of NestJS's ExecutionContext that nestLabels reads. */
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

/** encodeInto never writes part of a character. */
function shorten(text: string): string {
  return text.slice(0, new TextEncoder().encodeInto(text, new Uint8Array(MAX_VALUE_BYTES)).read);
}
