"""The parts of the protocol (transport/sdk/DESIGN.md) that need no I/O: settings, templates and kinds of errors."""

import hashlib
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from ._errors import Error, Rejected

JSON = dict[str, Any]

ISOLATION_LEVELS = ("read committed", "repeatable read", "serializable")
# These are the codes for a deadlock, a lock timeout and a serialization failure.
CONFLICTS = ("40001", "40P01", "55P03", 1205, 1213, 1614, 3572)
# After a deadlock, MySQL rejects the ORM's ROLLBACK TO SAVEPOINT with one of these.
SAVEPOINT_LOST = (1305, 1399)
# These are the base classes of the errors in PEP 249, SQLAlchemy and asyncpg.
DATABASE_ERRORS = (
    *("DatabaseError", "InterfaceError"),
    *("DBAPIError", "PendingRollbackError"),
    *("PostgresError", "InternalClientError"),
)
# An application has few combinations of participants and settings, unless it computes its lock timeouts.
MAX_TEMPLATES = 256


def settings(isolation: object, lock_timeout: Any) -> dict[str, str]:
    """Checks a block's settings, and returns their fields for :begin or :enlist."""
    fields = {}
    if isolation is not None:
        if not isinstance(isolation, str) or isolation.lower() not in ISOLATION_LEVELS:
            raise ValueError(f"isolation must be one of {ISOLATION_LEVELS}, not {isolation!r}")
        fields["isolation"] = isolation.lower()
    if lock_timeout is not None:
        if not isinstance(lock_timeout, int | float) or not 0 < lock_timeout < float("inf"):
            raise ValueError(f"lock_timeout must be a positive number of seconds, not {lock_timeout!r}")
        fields["lock_timeout"] = f"{max(lock_timeout, 0.001):.3f}s"
    return fields


class Template(NamedTuple):
    id: str
    branches: Sequence[JSON]


class Templates(dict[object, Template]):
    """A client's templates by participants and settings. Threads share it without a lock."""

    def learn(self, shape: object, sent: Template | None, answer: JSON) -> Template | None:
        """Returns the current template according to a response to :begin. Only SQL databases have one."""
        if not (received := answer.get("template")):
            self.pop(shape, None)
            return None
        if sent and sent.id == received["id"]:
            return sent
        if len(self) >= MAX_TEMPLATES:
            self.clear()
        template = self[shape] = Template(received["id"], received.get("branches") or ())
        return template


class Statements:
    """The statements of one branch, from a template or from a response."""

    def __init__(self, sql: JSON, txid: str) -> None:
        self.sql, self.txid = sql, txid
        self.postgres = sql["dialect"] == "postgres"
        #: Whether "prepare" ends by opening an empty read-only transaction.
        self.reopens = True

    def omit_empty_transaction(self) -> None:
        *statements, last = self.sql["prepare"]
        if last == "BEGIN READ ONLY":
            self.sql, self.reopens = self.sql | {"prepare": statements}, False

    def allow_close_all(self, sql: str) -> None:
        """If the application's SQL closes all cursors, "prepare" can no longer close its own by name."""
        if self.postgres and "close" in sql.lower() and _CLOSE_ALL.search(_without_quoted(sql)[0]):
            prepare = ["CLOSE ALL" if s.startswith("CLOSE ") else s for s in self.sql["prepare"]]
            self.sql = self.sql | {"prepare": prepare}

    def __getitem__(self, step: str) -> list[str]:
        statements = self.sql.get(step) or ()
        if self.postgres and step in ("begin", "prepare"):
            return [self._fill("; ".join(statements))]  # PostgreSQL runs them in one round trip.
        return [self._fill(statement) for statement in statements]

    def _fill(self, text: str) -> str:
        txid = self.txid
        text = text.replace("{txid}", txid)
        if "{" not in text:
            return text
        digest = hashlib.sha256(self.sql.get("lock_name", "").replace("{txid}", txid).encode()).digest()
        lock = int.from_bytes(digest[:8], "big", signed=True)
        return text.replace("{lock}", str(lock)).replace("{millis}", str(int(txid[:8] + txid[9:13], 16)))


def rejected_with(error: BaseException | None, reason: str) -> bool:
    return isinstance(error, Rejected) and error.reason == reason


def is_permanent(error: BaseException | None) -> bool:
    """Reports whether decree rejected a request in a way that repeating it cannot change."""
    if not isinstance(error, Rejected) or error.reason == "KEY_IN_PROGRESS":
        return False
    return error.status == 501 or (error.status < 499 and error.status not in (408, 429))


def is_database_error(error: BaseException) -> bool:
    """Drivers and ORMs share the names of the exceptions in PEP 249, but not the classes."""
    # SQLAlchemy 2.0 gives most of asyncpg's errors a class that is only called Error.
    return any(kind.__name__ in DATABASE_ERRORS for kind in type(error).__mro__) or hasattr(error, "sqlstate")


def is_conflict(error: BaseException | None) -> bool:
    """Reports whether the error or one of its causes is a conflict with another transaction."""
    seen = set()
    while isinstance(error, Exception) and not isinstance(error, Error) and id(error) not in seen:
        seen.add(id(error))
        code = None
        if is_database_error(error):
            code = error.args[0] if error.args else None  # The MySQL drivers put the number first.
            if isinstance(code, dict):  # pg8000
                code = code.get("C")
            if any(c in CONFLICTS for c in (code, getattr(error, "sqlstate", ""), getattr(error, "pgcode", ""))):
                return True
        # Some ORMs keep the driver's error only in the attribute orig.
        error = error.__cause__ or (error.__context__ if code in SAVEPOINT_LOST else getattr(error, "orig", None))
    return False


_NOT_IN_NAME = r"\x00-/:-@\[-^`{-\x7f"  # A name can have any character outside ASCII.
_STARTS_TOKEN = rf"(?<![^{_NOT_IN_NAME}].)(?<!\$.)"  # This follows the token's first character, which is faster.
_LINE_COMMENT = r"--[^\r\n]*"
# This matches a line comment or quoted text. Of a block comment or an unterminated quote, it matches the start.
_QUOTED = re.compile(
    rf"""{_LINE_COMMENT}|/\*|'(?:[^']*')?|"(?:[^"]*")?"""
    rf"""|[eE]{_STARTS_TOKEN}'(?:(?:[^'\\]|\\.|'(?:\s|{_LINE_COMMENT}[\r\n])*')*')?"""
    rf"""|\${_STARTS_TOKEN}(?![0-9])([^{_NOT_IN_NAME}]*)\$(.*?\$\1\$)?""",
    re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")
# MySQL executes the text between /*! and */.
_MYSQL_COMMENT = re.compile(r"(?:#|--(?!\S))[^\n]*|/\*M?!\d*|/\*.*?(?:\*/|$)|\*/", re.DOTALL)
_END = r"(commit|end|abort|prepare\s+transaction(?!\s*(?:as\b|\())|rollback(?!\s+(?:work\s+|transaction\s+)?to\b))\b"
# The semicolons and the END of CREATE FUNCTION ... BEGIN ATOMIC belong to that statement.
_ROUTINE = r"create\s+(?:or\s+replace\s+)?(?:function|procedure)\b[^;]*?\bbegin\s+atomic\b(?:.*?;)??\s*end\b"
_ENDS = re.compile(rf";\s*(?:{_END}|{_ROUTINE})", re.IGNORECASE | re.DOTALL)
_MAY_END = re.compile(r"\s*(?:commit|end|abort|prepare|rollback|--|/\*|#)", re.IGNORECASE)
_CLOSE_ALL = re.compile(r"(?:^|;)\s*close\s+all\b", re.IGNORECASE)


def _without_quoted(sql: str) -> tuple[str, str]:
    """Replaces PostgreSQL's comments and quoted text with spaces.

    If one of them is unterminated, the second result has the text from its start.
    """
    parts: list[str] = []
    at = 0
    while found := _QUOTED.search(sql, at):
        start, end = found.span()
        parts.append(sql[at:start])
        token, at = sql[start:end], end
        if token == "/*":
            depth = 1
            while depth and (mark := _COMMENT_MARK.search(sql, at)):
                depth, at = depth + (1 if mark[0] == "/*" else -1), mark.end()
            if not depth:
                continue
        elif token not in {"'", '"', "e'", "E'"} and found.lastindex != 1:  # Group 2 is the rest of a dollar quote.
            continue
        return " ".join(parts), sql[start:]
    return " ".join([*parts, sql[at:]]), ""


def ends_transaction(sql: str, postgres: bool) -> bool:
    """Reports whether the text has a statement that would end the transaction.

    On MySQL it checks only the first statement, because the server rejects such statements in a branch.
    """
    if ";" not in sql and not _MAY_END.match(sql):
        return False
    sql = _without_quoted(sql)[0] if postgres else _MYSQL_COMMENT.sub(" ", sql).partition(";")[0]
    return any(_ENDS.findall(";" + sql))


_MYSQL_QUOTED = re.compile(rf"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`|{_MYSQL_COMMENT.pattern}""", re.DOTALL)
_READ = re.compile(
    r"[\s(]*(?:$|(?:select|with|values|table|show|describe|desc|explain|declare|fetch|move|close|copy\b.*\bto\s+stdout"
    r"|set|reset|use|pragma|begin|start|savepoint|release|rollback|commit|end|deallocate|discard|(?:un)?listen)\b)",
    re.DOTALL,
)
# A statement that starts like a read can contain a write. The group is empty for a row lock.
_INNER_WRITE = re.compile(r"\bfor\s+(?:no\s+key\s+)?update\b|(?<!\.)(?<!\bas )\b(into(?!\s*@)|delete|update)\b")


def is_write(sql: str, postgres: bool) -> bool:
    """Reports whether the text has anything but known reads. It cannot see what a function does."""
    lower = sql.lower()
    if _READ.match(lower) and not any(word in lower for word in ("into", "delete", "update", ";")):  # the usual query
        return False
    code = (" ".join(_without_quoted(sql)) if postgres else _MYSQL_QUOTED.sub(" ", sql)).lower()
    return not all(map(_READ.match, code.split(";"))) or any(_INNER_WRITE.findall(code))


_BEFORE_PARENTHESIS = re.compile(r"""(\w+)["`]?\s*\(""")
# These are keywords, types and common functions. Any other function could write, lock or change a setting.
_HARMLESS = re.compile(
    "all|and|any|as|by|cast|char|coalesce|count|else|exists|from|in|join|lateral|lower|max|min|not|now|numeric|on|or"
    "|over|select|sum|then|trim|union|upper|using|varchar|when|where",
    re.IGNORECASE,
)


def calls_function(sql: str) -> bool:
    return not all(map(_HARMLESS.fullmatch, _BEFORE_PARENTHESIS.findall(sql)))
