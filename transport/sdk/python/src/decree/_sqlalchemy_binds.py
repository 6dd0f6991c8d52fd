"""Finds the Session and the engine that the application means for each participant."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from sqlalchemy import Connection, Engine, table, update
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session

from ._errors import Refused

Bind = Engine | Connection
S = TypeVar("S", covariant=True)

# A session that routes its statements sends this one to its primary.
_A_WRITE = update(table("decree_branch"))


@dataclass(frozen=True)
class FlushOnCommit(Generic[S]):
    """A participant's value, for a session whose commit method only flushes while the block is open."""

    value: S
    #: Whether the block continues the session's open transaction, which _sqlalchemy_handover has checked.
    continues: bool = False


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
        if (session, bind) in found.values():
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
    return session


def _primary(name: str, session: Session) -> Bind:
    """Returns the engine to which the session sends writes. The branch's first statement verifies the database."""
    flushing, session._flushing = session._flushing, True  # SQLAlchemy's recipe for routing looks at this.
    try:
        return session.get_bind(clause=_A_WRITE)
    except (UnboundExecutionError, AttributeError) as error:  # A custom get_bind may need a mapper.
        raise Refused(f"the session has no default engine; write {name}=(session, engine)") from error
    finally:
        session._flushing = flushing
