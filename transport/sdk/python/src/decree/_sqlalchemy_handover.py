"""Hands a session that is already in a transaction over to a block.

The session took its connection out of order, so it should give it back. That is harmless only if the
transaction has done nothing but read. A database cannot report that: PostgreSQL does not list a custom
setting such as a tenant, and MySQL shows writes only to privileged users. So the statements are recorded.
"""

import re
import warnings
import weakref
from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection, event, inspect
from sqlalchemy.orm import Session

from ._errors import Refused
from ._private import require
from ._protocol import calls_function, is_write
from ._simulation import Simulation
from ._sqlalchemy_binds import Bind, connections_of
from ._sqlalchemy_committed import IN_BEGIN
from ._sqlalchemy_events import listeners_of

# A transaction with more distinct statements is assumed to have done more than read.
MAX_RECORDED = 100
BEGIN_FIRST = "list decree's dependency before the ones that use the session"

_SELECT = re.compile(r"\s*(?:select|with)\b", re.IGNORECASE)
_LOCKS_OR_ASSIGNS = re.compile(r"\b(?:for|key|in)\s+(?:share|update)\b|\binto\b|:=|;\s*\S", re.IGNORECASE)


def record_statements() -> None:
    """Makes every later transaction of a session remember the text of its statements."""
    if not event.contains(Session, "after_begin", _after_begin):
        event.listen(Session, "after_begin", _after_begin)


def _after_begin(_session: Session, transaction: Any, connection: Connection) -> None:
    owned = connections_of(transaction)[connection][3]  # Otherwise, the listener would outlive the transaction.
    if transaction.nested or hasattr(transaction, "_decree_block") or not owned:
        return
    statements: set[str] = set()
    vars(transaction).setdefault("_decree_statements", {})[connection] = statements
    # A cycle would keep an abandoned session from returning its connection.
    reference = weakref.ref(transaction)

    def record(_connection: Connection, _cursor: Any, sql: str, parameters: Any, *_: Any) -> Any:
        # It is not active while after_begin listeners run, and those run again in the next transaction.
        if len(statements) < MAX_RECORDED and (current := reference()) and current.is_active:
            statements.add(sql)
        return sql, parameters

    listeners_of(connection, "before_cursor_execute").append(record)


def _is_plain_read(sql: str) -> bool:
    return bool(_SELECT.match(sql)) and not (
        is_write(sql, True) or _LOCKS_OR_ASSIGNS.search(sql) or calls_function(sql)
    )


def _has_only_read(transaction: Any, connection: Connection) -> bool:
    statements = vars(transaction).get("_decree_statements", {}).get(connection)
    return statements is not None and len(statements) < MAX_RECORDED and all(map(_is_plain_read, statements))


def _detects_conflicts(connection: Connection) -> bool:
    """Reports whether PostgreSQL would reject a write that is based on an outdated read of this transaction."""
    level = connection.get_execution_options().get("isolation_level") or connection.default_isolation_level
    return connection.dialect.name == "postgresql" and "COMMITTED" not in str(level).upper()


def hand_over(
    participants: Mapping[str, tuple[Session, Bind]], isolated: bool, committed_only: set[Session]
) -> set[Session]:
    """Ends the transactions that have only read. It returns the sessions that have work for the block to continue.

    isolated is true if the block sets an isolation level. committed_only has the sessions with that setting.
    """
    continued = set()
    for session, name in {session: name for name, (session, _) in participants.items()}.items():
        transaction: Any = session.get_transaction()
        if not transaction:
            continue
        if hasattr(session, "_decree_work") or session.in_nested_transaction() or not transaction.is_active:
            raise Refused(f"participant {name!r}: the session is in another block, a savepoint or a failed transaction")
        if session in committed_only and session._trans_context_manager:
            raise Refused(f"participant {name!r}: {IN_BEGIN}")
        keep = False
        for connection, *_ in set(connections_of(transaction).values()):
            takes_part = (session, connection.engine) in participants.values()
            if _has_only_read(transaction, connection):
                keep |= takes_part and not isolated and _detects_conflicts(connection)
            elif Simulation.active or (takes_part and not isolated and connection.dialect.name == "postgresql"):
                keep = True
            else:
                raise Refused(
                    f"participant {name!r}: the session may have written to {connection.engine.url.database!r}, which "
                    f"a block can continue only in a PostgreSQL participant without isolation; {BEGIN_FIRST}"
                )
        if keep and session in committed_only:
            if not Simulation.active:  # No savepoint precedes that work, so it could not be discarded.
                raise Refused(
                    f"participant {name!r}: the block could not discard the work of the session's open transaction; "
                    f"{BEGIN_FIRST}, or pass committed_only=False so that the block saves all work"
                )
            # The test shares the session. An earlier block may have replaced this method of the transaction.
            type(transaction).commit(transaction)
            continue
        # If the application is in `with session.begin()`, that would reject any later transaction.
        session._trans_context_manager = None
        if not keep:
            transaction.close()  # Unlike a rollback, this keeps the objects and their unflushed changes.
        if keep or not session._is_clean():
            continued.add(session)
    held = [holds_connection(*participants[name]) for name in sorted(participants)]
    if held != sorted(held, reverse=True) and not Simulation.active:
        warnings.warn(
            "a session has done more than read before the block, so it keeps a connection out of order, and "
            f"requests can wait for each other until a pool times out; {BEGIN_FIRST}",
            RuntimeWarning,
            stacklevel=1,
        )
    return continued


def commit_at_exit(transaction: Any) -> None:
    """Lets a `with session.begin()`, whose transaction the block has ended, commit the work that follows the block."""
    require("SQLAlchemy", transaction, "_transaction_is_active", "_rollback_can_be_called")
    session = transaction.session
    vars(transaction).update(_transaction_is_active=session.in_transaction, commit=session.commit)
    vars(transaction).update(_rollback_can_be_called=session.in_transaction, rollback=session.rollback)


def holds_connection(session: Session, bind: Bind) -> bool:
    transaction = session.get_transaction()
    return transaction is not None and bind in connections_of(transaction)


def read_again(participants: Mapping[str, tuple[Session, Bind]]) -> None:
    """Reloads the unchanged columns of the sessions' objects, so that the block's isolation level covers them."""
    for session in {session for session, _ in participants.values()}:
        for instance in list(session.identity_map.values()):
            state: Any = inspect(instance)
            if names := (state.unmodified - state.unloaded).intersection(state.mapper.column_attrs.keys()):
                with session.no_autoflush:
                    session.refresh(instance, names)
