"""Warns of two setups in which a SQLAlchemy block does not cover what the application may expect it to.

Both can be deliberate, as for an audit log, so neither is refused and each is reported once.
"""

from collections import deque
from collections.abc import Collection
from functools import cache
from typing import Any

from sqlalchemy import Connection, Engine, select, table
from sqlalchemy.orm import Session

from ._protocol import changes_rows
from ._sqlalchemy_binds import Bind, primary
from ._sqlalchemy_events import collection_of, listeners_of
from ._transaction import log, open_branches

# A session that routes its statements sends this one to a replica.
_A_READ = select(1).select_from(table("decree_branch"))


def watch_other_connections(engine: Engine) -> None:
    """Notices the writes of any other connection that a block's thread or task takes from the engine."""
    collection = collection_of(engine, "engine_connect")
    if _after_connect not in collection.listeners:
        # Appending would raise an error in a thread that is running the application's listeners.
        collection.listeners = deque([*collection.listeners, _after_connect])


def _after_connect(connection: Connection) -> None:
    if open_branches():
        listeners_of(connection, "before_cursor_execute").append(_before_execute)


def _before_execute(connection: Connection, _cursor: Any, sql: str, parameters: Any, *_: Any) -> Any:
    if changes_rows(sql):
        held = [(name, getattr(branch, "connection", None)) for name, branch in open_branches()]
        if not any(other is connection for _, other in held):
            for name, other in held:
                if isinstance(other, Connection) and other.engine.pool is connection.engine.pool:
                    warn_of_other_session(name)
    return sql, parameters


@cache
def warn_of_other_session(participant: str) -> None:
    log.warning(
        "participant %r: a second session or connection has written during a block, and an abort will not undo that; "
        "use the session that the block was given. A scoped session is a different one in another task or after "
        "remove(), and so is a FastAPI dependency with another scope or below Security(..., scopes=...)",
        participant,
        stack_info=True,
    )


def reads_from_replica(session: Session, participants: Collection[Bind]) -> bool:
    """Reports whether the session sends its writes to a participant, but its reads elsewhere."""
    try:
        return session.get_bind(clause=_A_READ) not in participants and primary(session) in participants
    except Exception:  # A custom get_bind may need a mapper, and a warning must not break the application.
        return False


@cache
def warn_of_replica() -> None:
    log.warning(
        "a session has read from a replica after commit() in a block, but the replica cannot have those rows until "
        "the block ends; route these reads to the primary",
        stack_info=True,
    )
