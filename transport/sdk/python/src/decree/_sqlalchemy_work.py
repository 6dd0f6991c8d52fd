"""Runs a block in a session's own transaction."""

from collections.abc import Callable, Coroutine
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import Any, NoReturn

from sqlalchemy import Connection
from sqlalchemy.exc import PendingRollbackError
from sqlalchemy.orm import Session
from sqlalchemy.orm.session import SessionTransactionOrigin, SessionTransactionState

from ._adapter import Adapter
from ._attempt import MAX_FLUSHES
from ._errors import Refused
from ._io import run
from ._private import overridden
from ._protocol import is_write
from ._scope import entered
from ._sqlalchemy_binds import Bind, connections_of, joining_with_savepoint
from ._sqlalchemy_events import listeners_of
from ._transaction import log

EMPTY_COMMIT_FAILED = "transaction %s: ignoring an error in the final, empty COMMIT: %r"
READ_ONLY = {"postgresql": "SET TRANSACTION READ ONLY", "mysql": "START TRANSACTION READ ONLY"}


class BindAdapter[T](Adapter[T]):
    """The adapter for one of a session's engines or connections."""

    bind: Bind

    def wait(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine from inside one of SQLAlchemy's synchronous calls."""
        run(work)


class SessionWork:
    """One attempt's use of a session, which has an adapter for each of its engines that is a participant."""

    block: Any = None
    opened = flushed = False
    # This is true while the block itself runs the before_commit listeners.
    preparing = False
    # FlushOnCommit describes these two.
    flushes_on_commit = continues = False
    # Whether the application has called commit(), which the block has put off.
    has_committed = False
    simulated = False

    def __init__(self, session: Session) -> None:
        self.session = session
        self.adapters: list[BindAdapter[Any]] = []
        self.listeners: list[tuple[Any, Callable[..., Any]]] = []
        # It restores the session's methods.
        self.replaced = ExitStack()

    def check(self, bind: Bind) -> None:
        session, transaction = self.session, self.session.get_transaction()
        if self.simulated and transaction and transaction.origin is SessionTransactionOrigin.AUTOBEGIN:
            self.continues = True  # A test may have used the session first.
        in_use = hasattr(session, "_decree_work") or (transaction and not self.continues)
        if (in_use and not self.opened) or (
            isinstance(bind, Connection) and bind.in_transaction() and not self.simulated
        ):
            raise Refused("the session is already in a transaction; commit or roll back first")
        if session.twophase:
            raise Refused("a session with twophase=True would end decree's branch itself; remove that option")

    def open(self) -> None:
        if self.opened:
            return
        self.opened, session = True, self.session
        self.block = (self.continues and session.get_transaction()) or session.begin()
        self.block._decree_block = True
        self.listen(session, "before_commit", self.refuse_session_commit)
        self.watch_session()
        for connection, *_ in set(connections_of(self.block).values()):
            self.after_begin(session, self.block, connection)
        if self.flushes_on_commit:
            self.replace("commit", self.flush_instead_of_commit)

    def watch_session(self) -> None:
        self.listen(self.session, "after_transaction_create", self.after_transaction_create)
        self.listen(self.session, "after_begin", self.after_begin)
        self.replace("_decree_work", self)
        self.replace("_autoflush", partial(self.autoflush, self.session._autoflush))

    def autoflush(self, original: Callable[[], None]) -> None:
        """A read in outside_transaction can flush the block's earlier changes, which still belong to the block."""
        with entered(self.adapters[0]._tx) if self.adapters[0]._is_suspended() else nullcontext():
            original()

    def note_commit(self) -> None:
        if not self.has_committed:
            self.has_committed = True
            self.replace("get_bind", partial(self.get_bind_after_commit, self.session.get_bind))

    def get_bind_after_commit(self, original: Callable[..., Bind], *args: Any, **options: Any) -> Bind:
        """Reads where the session writes, because no replica can have the committed rows before the block ends."""
        with overridden(self.session, _flushing=True):
            bind = original(*args, **options)
        return bind if any(bind is adapter.bind for adapter in self.adapters) else original(*args, **options)

    def replace(self, name: str, value: object) -> None:
        self.replaced.enter_context(overridden(self.session, **{name: value}))

    def holds(self, bind: Bind) -> bool:
        return bind in connections_of(self.block)

    def connect(self, bind: Any) -> Connection:
        if not isinstance(bind, Connection) or not bind.in_transaction() or not self.simulated:
            return self.session.connection({"bind": bind})
        with joining_with_savepoint(self.session):  # An abort must leave the test's own transaction intact.
            return self.session.connection({"bind": bind})

    def listen(self, target: Any, name: str, listener: Callable[..., Any]) -> None:
        listeners = listeners_of(target, name)
        self.listeners.append((listeners, listener))
        listeners.append(listener)

    def stop_listening(self) -> None:
        for listeners, listener in self.listeners:
            if listener in listeners:
                listeners.remove(listener)
        self.listeners.clear()
        self.replaced.close()

    def flush_instead_of_commit(self) -> None:
        """Leaves the session's objects as Session.commit would, and the transaction open."""
        session = self.session
        if self.block._state is SessionTransactionState.CLOSED:
            self.refuse_after_rollback()
        while savepoint := session.get_nested_transaction():
            savepoint.commit()
        if not self.block.is_active:
            self.block._raise_for_prerequisite_state("commit", self.block._state)
        # A listener can make more changes, which the expiry would discard.
        for _ in range(MAX_FLUSHES):
            session.flush()
            if session._is_clean():
                break
        else:
            self.adapters[0].refuse(f"the session still has changes after {MAX_FLUSHES} flushes; check its listeners")
        self.note_commit()
        if session.expire_on_commit:
            session.expire_all()

    def refuse_session_commit(self, session: Session) -> None:
        if not session.in_nested_transaction() and not self.preparing:
            raise Refused(
                "session.commit() would commit one database alone; use session.flush() in the block, "
                "or give the block decree.sqlalchemy.flush_on_commit(session)"
            )

    def after_transaction_create(self, _session: Session, block: Any) -> None:
        if self.opened and not block.parent:  # A listener of the final rollback may start the next transaction.
            # By the time of after_begin, the session would have waited for a connection out of order.
            block._connection_for_bind = self.refuse_after_rollback

    def refuse_after_rollback(self, *_: Any, **_options: Any) -> NoReturn:
        self.adapters[0].refuse("the session was rolled back inside the block; use begin_nested() to undo part of it")

    def after_begin(self, _session: Session, block: Any, connection: Connection) -> None:
        if block.nested or not self.opened:
            return
        if not any(adapter.bind in (connection, connection.engine) for adapter in self.adapters):
            # This is a replica or another database. A function could write, which only the server can see.
            own_transaction = block._connections[connection][3] and not connection._is_autocommit_isolation()
            if own_transaction and (sql := READ_ONLY.get(connection.dialect.name)):
                connection.exec_driver_sql(sql)
            self.listen(connection, "before_cursor_execute", self.refuse_write)

    def refuse_write(self, connection: Connection, _cursor: Any, sql: str, parameters: Any, *_: Any) -> Any:
        if is_write(sql, connection.dialect.name != "mysql"):
            self.adapters[0].refuse(
                f"the session sent a write to {connection.engine.url.database!r}, which is not part of the "
                "transaction; route it to a participant's engine, add that one as participant=(session, engine), "
                "or use another session in `with decree.outside_transaction():`"
            )
        return sql, parameters

    def flush(self) -> bool:
        if not self.block.is_active:
            raise PendingRollbackError(
                "the session was rolled back inside the block, so it cannot commit; "
                "call tx.abort() to end without an error, or use begin_nested() to undo part of the work"
            )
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

    def roll_back(self) -> None:
        if not self.opened:
            return
        self.opened = False
        for adapter in self.adapters:
            adapter._failure = None  # SQLAlchemy first rolls back to any open savepoints.
        try:
            # These statements can wait for a pooler, and SQLAlchemy would take the connections in any order.
            for adapter in reversed(self.adapters):
                if "discard" in adapter._undo_steps:
                    adapter.wait(adapter._undo())
            self.roll_back_session()
        except BaseException:
            self.close()
            raise
        finally:
            self.stop_listening()

    def roll_back_session(self) -> None:
        # These are the calls with which `with session.begin()` ends, so the listeners see the same events.
        state = self.block and self.block._state
        if state is SessionTransactionState.ACTIVE:
            self.block.rollback()
        elif state is SessionTransactionState.DEACTIVE and not self.flushed and self.session._is_clean():
            self.block.close()
        else:
            self.session.rollback()

    def close(self) -> None:
        for adapter in self.adapters:
            adapter.wait(adapter._close())
        # Unlike a rollback, closing does not mark the committed objects as unsaved.
        self.session.close()

    def commit(self) -> None:
        if not self.opened:
            return
        self.opened, session = False, self.session
        try:
            self.block.commit()
        except BaseException as error:
            commit_failed = self.block._state is SessionTransactionState.PREPARED
            hooks = (
                session.dispatch.after_commit if session.in_transaction() else session.dispatch.after_transaction_end
            )
            if commit_failed:
                self.close()
                if self.simulated:  # This COMMIT was not empty.
                    raise
                session.dispatch.after_commit(session)
            else:
                session.close()
            if (hooks and not commit_failed) or not isinstance(error, Exception):
                raise
            log.warning(EMPTY_COMMIT_FAILED, self.adapters[0]._tx.txid, error)
