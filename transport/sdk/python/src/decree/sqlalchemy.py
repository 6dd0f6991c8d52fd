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

from collections.abc import Callable, Coroutine, Mapping, Sequence
from itertools import combinations
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, __version__, event
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import await_only, greenlet_spawn

from ._adapter import execute
from ._drivers import AsyncDriver, Asyncpg, Driver
from ._errors import Refused
from ._private import require
from ._protocol import is_write
from ._scope import check_write
from ._simulation import IdleDriver, Simulation
from ._simulation import simulate as simulate
from ._sqlalchemy_binds import Bind, FlushOnCommit, connections_of, resolve
from ._sqlalchemy_committed import CommittedWork
from ._sqlalchemy_work import BindAdapter, SessionWork
from .adapter import Adapter, AsyncStack, Stack, driver_for

if TYPE_CHECKING:  # Importing these needs greenlet.
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_scoped_session

type _Session = Session | scoped_session[Any]
type _AsyncSession = AsyncSession | async_scoped_session[Any]
type _Value = _Session | tuple[_Session, Engine]
type _AsyncValue = _AsyncSession | tuple[_AsyncSession, AsyncEngine]

OTHER_SESSION = (
    "use the block's session (a scoped session is another one in another thread or task, and so is a FastAPI "
    "dependency with another scope), or name this one in the block"
)


def _screen_any_engine(_cursor: Any, sql: str, *args: Any) -> None:
    connection = args[-1].root_connection
    check_write(connection, sql, connection.dialect.name != "mysql", connection.engine.url.database, OTHER_SESSION)


@event.listens_for(Session, "before_attach", raw=True)
def _screen_any_session(session: Session, state: Any) -> None:
    if work := vars(session).get("_decree_work"):
        work.adapters[0]._check_not_suspended("INSERT")
    elif state.key is None:  # The session could insert this object after the block has aborted.
        check_write(session.bind or session, "INSERT", fix=OTHER_SESSION)  # A plugin may bind it to our connection.


# The dialect's events cost less than the engine's, where one listener turns on the dispatch of them all.
for _name in ("do_execute", "do_executemany", "do_execute_no_params"):
    event.listen(Engine, _name, _screen_any_engine)


class _WatchedEngine:
    """Stands in for an engine while a session takes a connection from it."""

    def __init__(self, engine: Engine, watch: Callable[[Connection], Connection]) -> None:
        self.connect = lambda: watch(engine.connect())


class _Adapter[T](BindAdapter[T]):
    """One connection of a session."""

    asynchronous = False
    # This is true while open runs the application's listeners, until one of them needs the branch to begin.
    watching = False

    def __init__(self, work: SessionWork, bind: Bind) -> None:
        self.work, self.bind = work, bind
        self.connection: Connection | None = None
        work.adapters.append(self)

    @classmethod
    def for_attempt(cls, databases: Mapping[str, T]) -> Mapping[str, Adapter[T]]:
        works: dict[Session, SessionWork] = {}
        adapters = {}
        for name, (session, bind) in sorted(resolve(databases, cls.asynchronous).items()):
            value = databases[name]
            kind = CommittedWork if isinstance(value, FlushOnCommit) and value.committed_only else SessionWork
            work = works.get(session) or works.setdefault(session, kind(session))
            if isinstance(value, FlushOnCommit):
                work.flushes_on_commit, work.continues = True, value.continues
            adapters[name] = cls(work, bind)
        return {name: adapters[name] for name in databases}

    @classmethod
    def _simulation(cls, databases: Mapping[str, T]) -> tuple[type[Adapter[T]], Simulation] | None:
        if simulation := Simulation.active:
            return _SimulatedAsyncAdapter if cls.asynchronous else _SimulatedAdapter, simulation
        return None

    def check(self) -> None:
        self.work.check(self.bind)

    def open(self) -> None:
        self.work.open()
        self.set_isolation = [s for s in self._sql.sql["begin"] if s.startswith("SET TRANSACTION ISOLATION")]
        bind: Any = self.bind
        if (self.set_isolation or not self._sql.postgres) and not self.work.holds(bind):
            # No event comes between the session's call of Engine.connect and the application's listeners.
            bind = self.watch(bind) if isinstance(bind, Connection) else _WatchedEngine(bind, self.watch)
        try:
            self.attach(self.work.connect(bind))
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
        if self.watching and (self._sql.postgres or is_write(sql, postgres=False)):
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
        self.work.seal()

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


class _AsyncAdapter[T](_Adapter[T]):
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
        require("SQLAlchemy", wrapper, "_transaction", "_handle_exception", "isolation_level", "readonly", "deferrable")
        if __version__.startswith("2.0."):
            require("SQLAlchemy", wrapper, "_started")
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


class _SimulatedAdapter[T](_Adapter[T]):
    """Uses the session's ordinary transaction, or a savepoint if a test has opened one on the session's connection."""

    def __init__(self, work: SessionWork, bind: Bind) -> None:
        super().__init__(work, bind)
        work.simulated = True

    @classmethod
    def for_attempt(cls, databases: Mapping[str, T]) -> Mapping[str, Adapter[T]]:
        adapters: Mapping[str, Any] = super().for_attempt(databases)
        for a, b in combinations(adapters.values(), 2):
            # The two sessions would release each other's savepoints, or wait for SQLite's only write lock.
            sqlite = isinstance(a.work, CommittedWork) and a.bind.dialect.name == "sqlite"
            if a.work is not b.work and a.bind is b.bind and (sqlite or isinstance(a.bind, Connection)):
                raise Refused("two sessions share a test database; give them one each, or use one session for both")
        return adapters

    def open(self) -> None:
        session = self.work.session
        earlier = None if self.work.opened or session.in_nested_transaction() else session.get_transaction()
        # If it has only joined the test's transaction, an abort would roll that back. Closing it runs no SQL.
        if earlier and not any(commits for _, _, commits, _ in connections_of(earlier).values()):
            earlier.close()
        self.work.open()
        if isinstance(self.bind, Connection):
            self.work.listen(self.bind, "savepoint", self.before_savepoint)
        self.attach(self.work.connect(self.bind))
        self.work.listen(self.connection, "savepoint", self.before_savepoint)

    def before_savepoint(self, connection: Connection, _name: str) -> None:
        # Python's sqlite3 begins only before a write. Releasing a savepoint outside a transaction would commit.
        raw: Any = connection.connection
        if connection.dialect.name == "sqlite" and not raw.driver_connection.in_transaction:
            raw.cursor().execute("BEGIN")

    def driver_for(self, raw: Any) -> Driver:
        return IdleDriver(getattr(raw, "driver_connection", raw))

    def flush(self) -> bool:
        if super().flush():
            return True
        if self.connection and self.connection.dialect.name == "postgresql":
            self.connection.exec_driver_sql("SELECT 1")  # After a caught error, this fails as PREPARE would.
        return False

    def can_reopen(self) -> bool:
        return True

    def close(self) -> None:
        # Closing the connection would lose an in-memory database.
        if (connection := self.connection) and not connection.closed and not connection.invalidated:
            connection.connection.rollback()
        self.driver = None


class _SimulatedAsyncAdapter[T](_SimulatedAdapter[T], _AsyncAdapter[T]):
    pass


def flush_on_commit[T](value: T) -> FlushOnCommit[T]:
    """Wraps a participant's session, or its pair of session and engine, for code that calls session.commit().

    While the block is open, that call flushes and expires the objects. The work commits with the block.
    """
    return FlushOnCommit(value)


_stack: Stack[_Value | FlushOnCommit[_Value]] = Stack(_Adapter)
_async_stack: AsyncStack[_AsyncValue | FlushOnCommit[_AsyncValue]] = AsyncStack(_AsyncAdapter)

#: The value of each participant's keyword is a session, or (session, engine) if the session has several engines.
transaction, join = _stack.transaction, _stack.join
async_transaction, async_join = _async_stack.transaction, _async_stack.join
