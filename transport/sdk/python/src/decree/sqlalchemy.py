"""Transaction blocks for SQLAlchemy's Session and AsyncSession, on PostgreSQL and MySQL.

For listeners, a block differs from `with session.begin()` in these ways:

- A block takes its connections when it begins, so `after_begin` runs even if the session is not used.
- decree's own statements cause no events, and `echo` does not show them.
- The engine's `commit` event comes after decree's commit. Its listener cannot stop the transaction or add to it, so
  use `before_commit`.
- If you catch a failed flush or call `rollback()`, the block raises an error, whereas `session.begin()` ends
  silently.
- A listener that runs `SET LOCAL ROLE` needs a role with access to decree's tables.
- After an unknown outcome, listeners see a rollback.

An `after_commit` listener that runs SQL needs a session that is not part of the block.
"""

import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NoReturn, TypeAlias, TypeVar

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import PendingRollbackError
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.orm.session import SessionTransactionState
from sqlalchemy.util import await_only, greenlet_spawn

from ._adapter import execute
from ._attempt import MAX_FLUSHES
from ._drivers import AsyncDriver, Asyncpg, Driver
from ._errors import Refused
from ._io import run
from ._protocol import may_write
from ._sqlalchemy_binds import Bind, FlushOnCommit, resolve
from ._transaction import log
from .adapter import Adapter, AsyncStack, Stack, driver_for

if TYPE_CHECKING:  # Importing these needs greenlet.
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_scoped_session

T = TypeVar("T")
_Session: TypeAlias = "Session | scoped_session[Any]"
_AsyncSession: TypeAlias = "AsyncSession | async_scoped_session[Any]"
_Value: TypeAlias = "_Session | tuple[_Session, Engine]"
_AsyncValue: TypeAlias = "_AsyncSession | tuple[_AsyncSession, AsyncEngine]"

_CHANGES_ROWS = re.compile(r"\s*(?:/\*.*?\*/\s*)?(?:insert|update|delete|replace)\b", re.IGNORECASE | re.DOTALL)
READ_ONLY = {"postgresql": "SET TRANSACTION READ ONLY", "mysql": "START TRANSACTION READ ONLY"}


def _listeners_of(target: Any, name: str) -> Any:
    """Returns the list to which event.listen would append, without the inspection and registry that make it slow."""
    collection = getattr(target.dispatch, name).for_modify(target.dispatch)
    if isinstance(target, Connection):
        target._has_events = True
    # A connection's own listeners are joined with those of its engine.
    return getattr(collection, "local", collection).listeners


class _SessionWork:
    """One attempt's use of a session, which has an adapter for each of its engines that is a participant."""

    block: Any = None
    opened = flushed = False
    # This is true while the block itself runs the before_commit listeners.
    preparing = False
    # FlushOnCommit describes these two.
    flushes_on_commit = continues = False

    def __init__(self, session: Session) -> None:
        self.session = session
        self.adapters: list[_Adapter[Any]] = []
        self.listeners: list[tuple[Any, Callable[..., Any]]] = []
        # The session's own attribute "commit", if the application has set one.
        self.own_commit = vars(session).get("commit")

    def open(self) -> None:
        if self.opened:
            return
        self.opened, session = True, self.session
        self.block = (self.continues and session.get_transaction()) or session.begin()
        self.block._decree_block = True
        self.listen(session, "before_commit", self.refuse_session_commit)
        self.listen(session, "after_transaction_create", self.after_transaction_create)
        self.listen(session, "after_begin", self.after_begin)
        for connection, *_ in set(self.block._connections.values()):
            self.after_begin(session, self.block, connection)
        if self.flushes_on_commit:
            vars(session)["commit"] = self.flush_instead_of_commit

    def listen(self, target: Any, name: str, listener: Callable[..., Any]) -> None:
        listeners = _listeners_of(target, name)
        self.listeners.append((listeners, listener))
        listeners.append(listener)

    def stop_listening(self) -> None:
        for listeners, listener in self.listeners:
            if listener in listeners:
                listeners.remove(listener)
        self.listeners.clear()
        if vars(self.session).get("commit") == self.flush_instead_of_commit:
            del vars(self.session)["commit"]
            if self.own_commit:
                vars(self.session)["commit"] = self.own_commit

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
        self.adapters[0].refuse("the session was rolled back inside the block, so this work is not in the branch")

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
        if may_write(sql):
            self.adapters[0].refuse(
                f"the session sent a write or a row lock to {connection.engine.url!r}, which is not part of the "
                "transaction; route it to a participant's engine, or add that engine as participant=(session, engine)"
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
            # These are the calls with which `with session.begin()` ends, so the listeners see the same events.
            state = self.block and self.block._state
            if state is SessionTransactionState.ACTIVE:
                self.block.rollback()
            elif state is SessionTransactionState.DEACTIVE and not self.flushed and self.session._is_clean():
                self.block.close()
            else:
                self.session.rollback()
        except BaseException:
            self.close()
            raise
        finally:
            self.stop_listening()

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
                session.dispatch.after_commit(session)
            else:
                session.close()
            if (hooks and not commit_failed) or not isinstance(error, Exception):
                raise
            txid = self.adapters[0]._sql.txid
            log.warning("transaction %s: ignoring an error in the final, empty COMMIT: %r", txid, error)


class _WatchedEngine:
    """Stands in for an engine while a session takes a connection from it."""

    def __init__(self, engine: Engine, watch: Callable[[Connection], Connection]) -> None:
        self.connect = lambda: watch(engine.connect())


class _Adapter(Adapter[T]):
    """One connection of a session."""

    asynchronous = False
    # This is true while open runs the application's listeners, until one of them needs the branch to begin.
    watching = False

    def __init__(self, work: _SessionWork, bind: Bind) -> None:
        self.work, self.bind = work, bind
        self.connection: Connection | None = None
        work.adapters.append(self)

    @classmethod
    def for_attempt(cls, databases: Mapping[str, T]) -> Mapping[str, Adapter[T]]:
        works: dict[Session, _SessionWork] = {}
        adapters = {}
        for name, (session, bind) in sorted(resolve(databases, cls.asynchronous).items()):
            work = works.get(session) or works.setdefault(session, _SessionWork(session))
            if isinstance(value := databases[name], FlushOnCommit):
                work.flushes_on_commit, work.continues = True, value.continues
            adapters[name] = cls(work, bind)
        return {name: adapters[name] for name in databases}

    def wait(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine from inside one of SQLAlchemy's synchronous calls."""
        run(work)

    def check(self) -> None:
        session, bind = self.work.session, self.bind
        if (session.in_transaction() and not self.work.opened and not self.work.continues) or (
            isinstance(bind, Connection) and bind.in_transaction()
        ):
            raise Refused("the session is already in a transaction; commit or roll back first")
        if session.twophase:
            raise Refused("a session with twophase=True would end decree's branch itself; remove that option")

    def open(self) -> None:
        self.work.open()
        self.set_isolation = [s for s in self._sql.sql["begin"] if s.startswith("SET TRANSACTION ISOLATION")]
        bind: Any = self.bind
        if (self.set_isolation or not self._sql.postgres) and bind not in self.work.block._connections:
            # No event comes between the session's call of Engine.connect and the application's listeners.
            bind = self.watch(bind) if isinstance(bind, Connection) else _WatchedEngine(bind, self.watch)
        try:
            self.attach(self.work.session.connection({"bind": bind}))
        finally:
            self.watching = False

    def watch(self, connection: Connection) -> Connection:
        self.watching = True
        self.work.listen(connection, "before_cursor_execute", self.before_listener_statement)
        return connection

    def before_listener_statement(self, connection: Connection, _cursor: Any, sql: str, values: Any, *_: Any) -> Any:
        """Handles a statement of a begin or after_begin listener.

        These come before the branch's own statements, so that they can still use SET TRANSACTION.
        """
        if self.watching and (self._sql.postgres or _CHANGES_ROWS.match(sql)):
            self.watching = False
            self.attach(connection)
            # PostgreSQL cannot change the level after a query. MySQL's list would commit an earlier write.
            whole = self._sql.sql
            now, later = (self.set_isolation, whole["begin"]) if self._sql.postgres else (whole["begin"], [])
            self._sql.sql = whole | {"begin": now}
            self.wait(execute([self], "begin"))
            self._sql.sql = whole | {"begin": later}
        return sql, values

    def attach(self, connection: Connection) -> None:
        if self.driver:
            return
        self.connection, raw = connection, connection.connection.dbapi_connection
        if getattr(raw, "autocommit", False) is True:
            raise Refused("the engine's isolation level is AUTOCOMMIT, so its writes cannot be undone")
        self.driver = self.driver_for(raw)
        # A failed flush rolls back at once, so the undo statements cannot wait for the block to end.
        self.work.listen(self.connection, "rollback", self.before_rollback)

    def driver_for(self, raw: Any) -> Driver:
        return driver_for(raw)

    def guard(self) -> None:
        self.work.listen(self.connection, "commit", self.refuse_commit)
        self.work.listen(self.connection, "before_cursor_execute", self.before_execute)

    def refuse_commit(self, _connection: Connection) -> None:
        self.close()  # SQLAlchemy sends no ROLLBACK after a commit that failed.
        self.refuse()

    def before_execute(self, _connection: Connection, _cursor: Any, sql: str, parameters: Any, *_: Any) -> Any:
        self.screen(sql)
        return sql, parameters

    def before_rollback(self, connection: Connection) -> None:
        if not connection.invalidated:
            self.wait(self._undo())
        self.driver = None  # The connection can return to its pool before the block ends.

    def translate(self, error: Exception) -> None:
        if self.connection:
            try:
                raise error  # SQLAlchemy reads sys.exc_info, which is empty in a new greenlet.
            except Exception:
                self.connection._handle_dbapi_exception(error, None, None, None, None)

    def flush(self) -> bool:
        return self.work.flush()

    def seal(self) -> None:
        self.work.block._state = SessionTransactionState.PREPARED

    def can_reopen(self) -> bool:
        return not self.work.continues  # The rollback has also undone the work that preceded the block.

    def has_hooks(self) -> bool:
        return bool(self.work.session.dispatch.after_commit)

    async def _roll_back(self) -> None:
        if self.driver:
            await self.driver.drain()
        await self._release(False)  # The undo statements run in before_rollback.

    def release(self, committed: bool) -> None:
        if committed:
            self.work.stop_listening()  # SQLAlchemy cannot commit without running the hooks, so run_hooks does both.
        else:
            self.work.roll_back()

    def close(self) -> None:
        if self.connection and not self.connection.closed:
            self.connection.invalidate()
        self.driver = None

    def run_hooks(self) -> None:
        self.work.commit()


class _AsyncAdapter(_Adapter[T]):
    """An AsyncSession wraps a Session, whose calls suspend if they are made in a greenlet."""

    asynchronous = True

    async def _call(self, method: Callable[..., Any], *args: object) -> Any:
        return await greenlet_spawn(method, *args)

    def wait(self, work: Coroutine[Any, Any, None]) -> None:
        await_only(work)

    def driver_for(self, raw: Any) -> Driver:
        driver = driver_for(getattr(raw, "driver_connection", None))
        if not isinstance(driver, AsyncDriver):
            raise Refused("an AsyncSession needs the driver asyncpg, psycopg, asyncmy or aiomysql")
        return _Asyncpg(raw) if isinstance(driver, Asyncpg) else driver


class _Asyncpg(Asyncpg):
    """SQLAlchemy's wrapper of an asyncpg connection has its own record of the transaction, and its own errors."""

    def __init__(self, wrapper: Any) -> None:
        super().__init__(wrapper.driver_connection)
        self.wrapper = wrapper

    def begin_statement(self) -> str:
        level = self.wrapper.isolation_level
        modes = {
            f"ISOLATION LEVEL {level}".replace("_", " "): level,
            "READ ONLY": self.wrapper.readonly,
            "DEFERRABLE": self.wrapper.deferrable,
        }
        return " ".join(["BEGIN", *(mode for mode, wanted in modes.items() if wanted)])

    def track(self, transaction: Any) -> None:
        super().track(transaction)
        self.wrapper._transaction = transaction
        if hasattr(self.wrapper, "_started"):  # SQLAlchemy 2.0
            self.wrapper._started = transaction is not None

    async def run(self, statements: Sequence[str], begin: bool) -> None:
        try:
            await super().run(statements, begin)
        except Exception as error:
            self.wrapper._handle_exception(error)


def flush_on_commit(value: T) -> FlushOnCommit[T]:
    """Wraps a participant's session, or its pair of session and engine, for code that calls session.commit().

    While the block is open, that call flushes and expires the objects. The work commits with the block.
    """
    return FlushOnCommit(value)


_stack: "Stack[_Value | FlushOnCommit[_Value]]" = Stack(_Adapter)
_async_stack: "AsyncStack[_AsyncValue | FlushOnCommit[_AsyncValue]]" = AsyncStack(_AsyncAdapter)

#: The value of each participant's keyword is a session, or (session, engine) if the session has several engines.
transaction, join = _stack.transaction, _stack.join
async_transaction, async_join = _async_stack.transaction, _async_stack.join
