"""Finds the Session and the engine that the application means for each participant."""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, Engine, table, update
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction

from ._errors import Refused
from ._private import overridden, require
from ._simulation import Simulation

Bind = Engine | Connection

# A session that routes its statements sends this one to its primary.
_A_WRITE = update(table("decree_branch"))


@dataclass(frozen=True)
class FlushOnCommit[S]:
    """A participant's value, for a session whose commit method only flushes while the block is open."""

    value: S
    #: Whether the block continues the session's open transaction, which _sqlalchemy_handover has checked.
    continues: bool = False
    #: Whether the block saves only what the application has committed. See _sqlalchemy_committed.
    committed_only: bool = False


def resolve(databases: Mapping[str, Any], asynchronous: bool) -> dict[str, tuple[Session, Bind]]:
    """Each value is a session or a scoped session, alone or in a pair with one of its engines."""
    found: dict[str, tuple[Session, Bind]] = {}
    for name, value in databases.items():
        value = value.value if isinstance(value, FlushOnCommit) else value
        given, engine = value if isinstance(value, tuple) and len(value) == 2 else (value, None)
        session = _session(given, asynchronous)
        bind = _primary(name, session) if engine is None else getattr(engine, "sync_engine", engine)
        if not isinstance(bind, Bind):
            raise TypeError(f"expected {name}=(session, engine), but the second item is {type(bind).__name__}")
        if (session, bind) in found.values() and not Simulation.active:
            raise Refused(
                f"participant {name!r} has the same session and engine as another one; "
                f"if the session has several engines, write {name}=(session, engine)"
            )
        found[name] = session, bind
    return found


def _session(given: Any, asynchronous: bool) -> Session:
    scoped = given() if hasattr(given, "session_factory") else given
    session = getattr(scoped, "sync_session", None) if asynchronous else scoped
    if not isinstance(session, Session):
        raise TypeError(
            f"expected {'an AsyncSession' if asynchronous else 'a Session'}, not {type(scoped).__name__}; "
            "transaction and join take a Session, and async_transaction and async_join an AsyncSession"
        )
    require("SQLAlchemy", session, "_flushing", "_is_clean", "_trans_context_manager", "_autoflush")
    require("SQLAlchemy", SessionTransaction, "_state", "_prepare_impl", "_connection_for_bind")
    require("SQLAlchemy", SessionTransaction, "_raise_for_prerequisite_state")
    require("SQLAlchemy", Connection, "_is_autocommit_isolation", "_handle_dbapi_exception")
    return session


def connections_of(transaction: Any) -> dict[Bind, tuple[Connection, Any, bool, bool]]:
    """Returns a session transaction's connections. The last item is true if the session itself has connected."""
    require("SQLAlchemy", transaction, "_connections")
    connections: dict[Bind, tuple[Connection, Any, bool, bool]] = transaction._connections
    return connections


def joining_with_savepoint(session: Session) -> AbstractContextManager[None]:
    """Makes the session begin with a savepoint on a connection that is in a transaction."""
    require("SQLAlchemy", session, "join_transaction_mode")
    # SQLAlchemy 2.1 would apply the session's execution options again, and an isolation level cannot be set now.
    return overridden(session, join_transaction_mode="create_savepoint", execution_options={})


def _primary(name: str, session: Session) -> Bind:
    """Returns the engine to which the session sends writes. The branch's first statement verifies the database."""
    try:
        with overridden(session, _flushing=True):  # SQLAlchemy's recipe for routing looks at this.
            return session.get_bind(clause=_A_WRITE)
    except (UnboundExecutionError, AttributeError) as error:  # A custom get_bind may need a mapper.
        raise Refused(f"the session has no default engine; write {name}=(session, engine)") from error
