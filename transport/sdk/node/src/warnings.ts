/** The names that Node's --disable-warning option takes. */
type WarningCode = "DECREE_COMMITS_ALONE" | "DECREE_WRONG_DATABASE" | "DECREE_TYPEORM_SUBSCRIBER";

const emitted = new Set<string>();

/** Emits a process warning, unless one with the same text was emitted before. The text must not contain a txid or a query's data. */
export function warnOnce(code: WarningCode, message: string): void {
  if (emitted.has(message)) return;
  emitted.add(message);
  process.emitWarning(message, { type: "DecreeWarning", code });
}
