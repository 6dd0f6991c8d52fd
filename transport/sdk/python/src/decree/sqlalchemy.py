"""Transaction blocks for SQLAlchemy sessions, on PostgreSQL and MySQL."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import PendingRollbackError
from sqlalchemy.orm import Session
from sqlalchemy.orm.session import SessionTransactionState

from . import _block
from ._branch import Branch
from ._client import Client
from ._drivers import driver_for
from ._errors import Refused
from ._transaction import Transaction, log


class _Branch(Branch):
    opened = flushed = False
    # This is true while the branch itself runs the before_commit listeners.
    preparing = False

    def __init__(self, session: Session) -> None:
        if not isinstance(session, Session):
            raise TypeError(f"expected a synchronous sqlalchemy.orm.Session, not {type(session).__name__}")
        self.session = session
        self.connection: Connection | None = None
        self.listeners: list[tuple[Any, Callable[..., Any]]] = []

    def check(self) -> None:
        bind = self.session.get_bind()
        if self.session.in_transaction() or (isinstance(bind, Connection) and bind.in_transaction()):
            raise Refused("the session is already in a transaction; commit or roll back first")
        if self.session.twophase:
            raise Refused("a session with twophase=True would end decree's branch itself; remove that option")

    def open(self) -> None:
        self.opened = True
        self.block = self.session.begin()
        self.connection = self.session.connection()
        raw = self.connection.connection.dbapi_connection
        if getattr(raw, "autocommit", False) is True:
            raise Refused("the engine's isolation level is AUTOCOMMIT, so its writes cannot be undone")
        self.driver = driver_for(raw)
        # A failed flush rolls back at once, so the undo statements cannot wait for the block to end.
        self.listen(self.connection, "rollback", self.before_rollback)

    def guard(self) -> None:
        self.listen(self.session, "before_commit", self.refuse_session_commit)
        self.listen(self.session, "after_begin", self.refuse_other_connection)
        self.listen(self.connection, "commit", self.refuse_commit)
        self.listen(self.connection, "before_cursor_execute", self.before_execute)

    def listen(self, target: Any, name: str, listener: Callable[..., Any]) -> None:
        """Does what event.listen does, without the inspection and the registry that make it slow."""
        collection = getattr(target.dispatch, name).for_modify(target.dispatch)
        if isinstance(target, Connection):
            target._has_events = True
        # A connection's own listeners are joined with those of its engine.
        listeners = getattr(collection, "local", collection).listeners
        self.listeners.append((listeners, listener))
        listeners.append(listener)

    def stop_listening(self) -> None:
        for listeners, listener in self.listeners:
            if listener in listeners:
                listeners.remove(listener)
        self.listeners.clear()

    def refuse_session_commit(self, session: Session) -> None:
        if not session.in_nested_transaction() and not self.preparing:
            raise Refused("session.commit() would commit one database alone; use session.flush() in the block")

    def refuse_other_connection(self, _session: Session, _block: Any, connection: Connection) -> None:
        if connection is not self.connection:
            # The session keeps this connection even if the application catches the error.
            self.listen(connection, "before_cursor_execute", self.before_execute)
            self.refuse("the session was rolled back or has a second engine, so this work is not in the branch")

    def refuse_commit(self, _connection: Connection) -> None:
        self.close()  # SQLAlchemy sends no ROLLBACK after a commit that failed.
        self.refuse()

    def before_execute(self, _connection: Connection, _cursor: Any, sql: str, parameters: Any, *_: Any) -> Any:
        self.screen(sql)
        return sql, parameters

    def before_rollback(self, connection: Connection) -> None:
        if not connection.invalidated:
            self.run_undo()
        self.driver = None  # The connection can return to its pool before the block ends.

    def translate(self, error: Exception) -> None:
        if self.connection:
            self.connection._handle_dbapi_exception(error, None, None, None, None)

    def flush(self) -> bool:
        if not self.block.is_active:
            raise PendingRollbackError("the session was rolled back inside the block, so it cannot commit")
        if not self.flushed:
            # This is the first half of Session.commit: it runs the before_commit listeners and flushes
            # until the session is clean. With flush() alone, their writes would come after PREPARE.
            self.flushed = self.preparing = True
            self.block._prepare_impl()
            # The listeners of the other sessions can still use this one.
            self.block._state, self.preparing = SessionTransactionState.ACTIVE, False
        elif self.session._is_clean():
            return False
        else:
            self.session.flush()
        return True

    def seal(self) -> None:
        self.block._state = SessionTransactionState.PREPARED

    def has_hooks(self) -> bool:
        return bool(self.session.dispatch.after_commit)

    def rollback(self) -> None:
        if not self.opened:
            return
        self.failure = None  # SQLAlchemy first rolls back to any open savepoints.
        try:
            self.session.rollback()
        except BaseException:
            self.close()
            self.session.close()
            raise
        finally:
            self.stop_listening()

    def close(self) -> None:
        if self.connection and not self.connection.closed:
            self.connection.invalidate()
        self.driver = None

    def commit(self) -> None:
        # SQLAlchemy cannot commit without running the hooks, so run_hooks does both.
        self.stop_listening()

    def run_hooks(self) -> None:
        session = self.session
        try:
            self.block.commit()
        except BaseException as error:
            commit_failed = self.block._state is SessionTransactionState.PREPARED
            if commit_failed:
                self.close()
            hooks = (
                session.dispatch.after_commit if session.in_transaction() else session.dispatch.after_transaction_end
            )
            # Unlike a rollback, closing does not mark the committed objects as unsaved.
            session.close()
            if commit_failed:
                session.dispatch.after_commit(session)
            if (hooks and not commit_failed) or not isinstance(error, Exception):
                raise
            log.warning("transaction %s: ignoring an error in the final, empty COMMIT: %r", self.sql.txid, error)


def _is_database(value: object) -> bool:
    return isinstance(value, Session)


def transaction(
    *,
    client: Client | None = None,
    timeout: float = 30,
    isolation: str | Session | None = None,
    lock_timeout: float | Session | None = None,
    **sessions: Session,
) -> _block.Block[Session]:
    """Returns a block that commits all sessions or none. The other keywords name the participants.

    The timeouts are in seconds. isolation is "read committed", "repeatable read" or "serializable".
    """
    settings = _block.settings(sessions, _is_database, isolation=isolation, lock_timeout=lock_timeout)
    return _block.Block(_Branch, sessions, client, timeout, settings)


def join(
    header: str,
    /,
    *,
    client: Client | None = None,
    isolation: str | Session | None = None,
    lock_timeout: float | Session | None = None,
    **sessions: Session,
) -> AbstractContextManager[Transaction]:
    """Returns a block that prepares its work as part of the calling service's transaction."""
    settings = _block.settings(sessions, _is_database, isolation=isolation, lock_timeout=lock_timeout)
    return _block.join(_Branch, sessions, client, header, settings)
