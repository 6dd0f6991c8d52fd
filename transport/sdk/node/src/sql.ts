// Most statements contain none of these words, and need no closer look.
const KEYWORD = /\b(?:commit|rollback|end|abort|prepare)\b/i;
const ENDING = /^(?:commit|end|abort|prepare transaction(?! as | \()|rollback(?!(?: work| transaction)? to )) /;
const NAME_START = String.raw`a-z_\u0080-\uffff`;
// A token is a line comment, the start of a block comment or of an escape string, a dollar quote, a word, or one other character.
const TOKEN = new RegExp(String.raw`--[^\r\n]*|/\*|e'|\$(?:[${NAME_START}][${NAME_START}\d]*)?\$|[${NAME_START}][${NAME_START}\d$]*|\S`, "gi");
// An escape string continues after an escaped character, a doubled quote, or two quotes with only space and comments between them.
const ESCAPE_MARK = /\\.|'(?:\s|--[^\r\n]*[\r\n])*'|'/gs;
// MySQL's quoted text and comments, each of which can contain the start of the other. It executes the text between /*! and */.
const MYSQL_OPAQUE = /('[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|`[^`]*`)|(?:#|--(?!\S))[^\n]*|\/\*M?!\d*|\/\*.*?(?:\*\/|$)|\*\//gs;
// ENDING needs no more than the first few words of a statement.
const HEAD_LENGTH = 40;
// These match the tokens of one statement, with a space between them.
const READ = new RegExp("^[( ]*($|copy .* to stdout|(select|with|values|table|show|desc|describe|explain|declare|fetch|move|close|set|reset|use|pragma"
  + "|begin|start|savepoint|release|rollback|commit|end|deallocate|discard|listen|unlisten|kill)( |$))");
const WRITE_IN_READ = /(?<! \.| as) into (?!@)|^[( ]*(with|explain|copy)\b.*(?<! \.| ,| as| for| key| select) (insert|update|delete|create|execute) (?![(,)=])/;

/** Reports whether SQL may change data, which is assumed unless each statement is a known read. A function that writes is not noticed. */
export function isWrite(dialect: string, sql: string): boolean {
  if (/^\s*(insert|update|delete)\b/i.test(sql)) return true;
  if (/^\s*select\b/i.test(sql) && !/\binto\b|;\s*\S/i.test(sql)) return false;
  return [...tokens(dialect, sql)].join(" ").split(";").some((statement) => !READ.test(statement) || WRITE_IN_READ.test(statement));
}

/**
 * Reports whether SQL has a statement that would end the transaction. PostgreSQL commits whatever follows one, even
 * in the same query, so it has to be found before it is sent. MySQL rejects it inside a branch, and quotes strings
 * differently, so only the first statement is read there.
 */
export function endsTransaction(dialect: string, sql: string): boolean {
  return KEYWORD.test(sql) && hasStatement(dialect, sql, ENDING);
}

/** Reports whether SQL has PostgreSQL's CLOSE ALL, which also closes the cursor that sql.begin opens. */
export function closesAllCursors(dialect: string, sql: string): boolean {
  return dialect === "postgres" && /\bclose\b/i.test(sql) && hasStatement(dialect, sql, /^close all $/);
}

/** Returns the savepoint that a statement creates or rolls back to, in the form in which the ORMs send it. */
export function parseSavepoint(sql: string): { name: string; rollback: boolean } | undefined {
  const [, rollback, name] = /^(rollback to )?savepoint (\w+)/i.exec(sql) ?? [];
  return name ? { name, rollback: Boolean(rollback) } : undefined;
}

function hasStatement(dialect: string, sql: string, start: RegExp): boolean {
  let head = "";
  let previous = "";
  let inFunctionBody = false;
  for (const token of tokens(dialect, sql)) {
    if (token === ";") {
      if (start.test(head) || dialect !== "postgres") break;
      if (!inFunctionBody) head = "";
    } else if (head.length < HEAD_LENGTH) {
      head += `${token} `;
    }
    // The semicolons and the END of CREATE FUNCTION ... BEGIN ATOMIC belong to that statement.
    if (previous === "begin" && token === "atomic") inFunctionBody = /^create (or replace )?(function|procedure) /.test(head);
    if (token === "end" && (previous === ";" || previous === "atomic")) inFunctionBody = false;
    previous = token;
  }
  return start.test(head);
}

/** Yields the tokens in lower case, without comments. Of quoted text, it yields only the opening quote. */
function* tokens(dialect: string, text: string): Generator<string> {
  const sql = dialect === "postgres" ? text : text.replace(MYSQL_OPAQUE, (_, quoted) => (quoted ? " '' " : " "));
  let at = 0;
  const next = (pattern: RegExp) => {
    pattern.lastIndex = at;
    const match = pattern.exec(sql);
    at = match ? pattern.lastIndex : sql.length;
    return match?.[0];
  };
  for (let token = next(TOKEN); token; token = next(TOKEN)) {
    if (token === "/*") {
      for (let depth = 1; depth > 0; ) depth += next(/\/\*|\*\//g) === "/*" ? 1 : -1;
    } else if (!token.startsWith("--")) {
      yield token.toLowerCase();
    }
    if (token === "e'" || token === "E'") {
      while ((next(ESCAPE_MARK) ?? "'") !== "'") continue;
    } else if (/^(['"]|\$.*\$)$/.test(token)) {
      const end = sql.indexOf(token, at);
      at = end < 0 ? sql.length : end + token.length;
    }
  }
}
