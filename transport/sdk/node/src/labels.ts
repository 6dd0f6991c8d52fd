/** Names and values by which a transaction can be found, such as `{ order: 4711 }`. Values become text, and null or undefined is left out. */
export type Labels = Record<string, string | number | bigint | boolean | null | undefined>;

/** The API's form of labels. It is undefined if there are none, so that requests omit the field. */
export type LabelTexts = Record<string, string> | undefined;

// The server's limit for a value.
export const MAX_VALUE_BYTES = 256;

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
