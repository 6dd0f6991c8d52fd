"""What a block needs from a stack, and the handling of connections that all stacks share."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping, Sequence
from types import CoroutineType
from typing import Any, NoReturn

from ._drivers import ACTIVE, IDLE, UNKNOWN, Driver
from ._errors import Refused
from ._protocol import Statements, ends_transaction, is_database_error, is_write
from ._scope import check_write, innermost, refuse_late_task, restricting
from ._simulation import Simulation
from ._transaction import BaseTransaction

ENDED = "a COMMIT or ROLLBACK inside the block aborts the transaction; use a savepoint to undo part of the work"
NOT_OUTSIDE = (
    "this write would be undone with the block, although it is in decree.outside_transaction(), because it uses the "
    "block's own connection or session; use a second connection, session or alias for that database"
)

#: The result of a method that an asynchronous adapter may define with `async def`.
Step = Coroutine[Any, Any, None] | None


class Adapter[T](ABC):
    """One attempt's use of one database connection. Each stack has a subclass.

    The block calls check, open and guard, runs the application's code, calls flush and seal, prepares
    the branch, and ends with release and run_hooks. It runs all of decree's SQL itself, through `driver`.

    An exception can interrupt any method. Once open has been called, the block then calls release or
    close or both, so these two must work in every state and more than once.
    """

    #: The connection, for as long as the branch owns it.
    driver: Driver | None = None

    _sql: Statements
    _tx: BaseTransaction
    _opened = False
    # Whether the application's work has ended, so that any further statement is late.
    _sealed = False
    # The lists of statements to run before a rollback, by their names in _sql.
    _undo_steps: Sequence[str] = ()
    # Why the branch cannot commit, even if the application has caught this error.
    _failure: Refused | None = None
    # The outcome at the time of release. Neither is set if it is unknown, or if a calling service will decide it.
    _committed = False
    _aborted_by: BaseException | None = None

    def __init__(self, database: T) -> None:
        """Takes the value that the application gave for a participant. It does no I/O."""
        self.database = database

    @classmethod
    def for_attempt(cls, databases: Mapping[str, T]) -> Mapping[str, Adapter[T]]:
        """Returns new adapters by participant. Override it if they share state."""
        return {name: cls(database) for name, database in databases.items()}

    @classmethod
    def _simulation(cls, databases: Mapping[str, T]) -> tuple[type[Adapter[T]], Simulation] | None:
        """Returns the adapter and the simulation to use instead of a cluster, if an application's test has one."""
        return None

    @abstractmethod
    def check(self) -> Step:
        """Raises Refused if the connection is already in a transaction, including one that open has started."""

    @abstractmethod
    def open(self) -> Step:
        """Takes the connection, sets driver, and tells the ORM that a transaction is open."""

    @abstractmethod
    def guard(self) -> None:
        """Makes every later statement of the application pass through screen."""

    @abstractmethod
    def release(self, committed: bool) -> Step:
        """Reverses guard and open, and runs no hooks.

        If committed is true, the connection may have an empty transaction, which this method commits.
        Otherwise the block has already rolled back or closed the connection.
        """

    @abstractmethod
    def close(self) -> Step:
        """Closes a connection whose state is unknown, so that no pool reuses it. It keeps the after-commit hooks."""

    def flush(self) -> bool | Coroutine[Any, Any, bool]:
        """Sends the changes that the ORM has kept in memory. Returns whether any listener may have run."""
        return False

    def seal(self) -> None:  # noqa: B027
        """Is called once no adapter has changes left, just before the branches are prepared."""

    def has_hooks(self) -> bool:
        """Reports whether the ORM has after-commit hooks, which a joined block refuses."""
        return False

    def run_hooks(self) -> Step:
        """Runs the ORM's after-commit hooks. It is called after a commit, once every adapter is released."""
        return None

    def translate(self, error: Exception) -> Step:
        """Raises the ORM's exception for a driver's error, if it has one."""
        return None

    def can_reopen(self) -> bool:
        """Reports whether another attempt could get a connection."""
        return True

    def refuse(self, message: str = ENDED) -> NoReturn:
        """Raises Refused, and makes the transaction abort even if the application catches that."""
        self._failure = self._failure or Refused(message, self._sql.txid)
        raise self._failure

    def screen(self, sql: object) -> None:
        """Refuses a statement that would end the database's transaction or run after its end, or belongs outside it."""
        refuse_late_task()  # It could belong to an earlier attempt.
        if isinstance(sql, bytes):
            sql = sql.decode(errors="replace")
        if self._sealed:
            raise Refused(f"the block of transaction {self._sql.txid} has ended", self._sql.txid)
        if self._failure or not self.driver or self.driver.status() == IDLE:
            self.refuse()
        if isinstance(sql, str):
            if ends_transaction(sql, self._sql.postgres):
                self.refuse()
            self._sql.allow_close_all(sql)
            self._check_not_suspended(sql)

    def _is_suspended(self) -> bool:
        """Reports whether the running code is in outside_transaction, or in another block."""
        return (scope := innermost()) is not None and scope.txid != self._tx.txid

    def _check_not_suspended(self, sql: str) -> None:
        if self._tx._open and self._is_suspended() and is_write(sql, self._sql.postgres):
            self._tx._failure = self._tx._failure or Refused(NOT_OUTSIDE, self._tx.txid)
            (innermost() or self._tx)._refuse(NOT_OUTSIDE)

    def _holds(self, connection: object) -> bool:
        """One statement can pass the hooks of an ORM and of its driver, which know different objects."""
        raw = self.driver and self.driver.connection
        return connection in (getattr(self, "connection", None), raw) or connection is getattr(raw, "_protocol", None)

    async def _call(self, method: Callable[..., Any], *args: object) -> Any:
        """Calls one of the methods that may wait."""
        result = method(*args)
        return await result if isinstance(result, CoroutineType) else result

    async def _open(self) -> None:
        await self._call(self.check)  # Another task may have used the connection while the block waited.
        self._opened = True
        await self._call(self.open)

    async def _release(self, committed: bool) -> None:
        if self._opened:
            await self._call(self.release, committed)
            self.driver = None

    async def _roll_back(self) -> None:
        await self._undo()
        await self._release(False)

    async def _close(self) -> None:
        if not self._opened:
            return
        try:
            if self.driver:
                await self.driver.stop()
        finally:
            await self._call(self.close)
            self.driver = None

    async def _undo(self) -> None:
        """Rolls back in the database, and closes the connection unless it is then known to be clean."""
        steps, self._undo_steps = self._undo_steps, ()
        if not (driver := self.driver):
            return
        clean = False
        try:
            await driver.drain()
            if driver.status() in (ACTIVE, UNKNOWN):  # ACTIVE means that a statement was interrupted.
                return
            restored = True
            for sql in [sql for step in steps for sql in self._sql[step]]:
                try:
                    driver.start([sql])
                    await driver.finish()
                except Exception as error:
                    if not is_database_error(error):
                        raise
                    # Some statements are expected to fail, but not the one that restores the settings.
                    restored &= not sql.startswith("SET ")
            await driver.rollback()
            clean = restored
        except Exception as error:
            if not is_database_error(error):
                raise
        finally:
            if not clean:
                await self._close()


def screening(describe: Callable[..., str], connection_of: Callable[[Any], Any], method: Any) -> Callable[..., Any]:
    """Wraps a method with which psycopg or asyncpg sends statements. describe gets its arguments and returns the SQL.

    A block sets _decree_screen on its connection. After a failure it leaves refuse_late_task there, which keeps
    its remaining tasks off the connection until other code uses it.
    """

    def send(sender: Any, *args: Any, **options: Any) -> Any:
        connection = connection_of(sender)
        if (screen := getattr(connection, "_decree_screen", None)) is refuse_late_task:
            refuse_late_task()
            screen = connection._decree_screen = None
        if screen:
            screen(describe(sender, *args, **options))
        elif restricting():
            check_write(connection, describe(sender, *args, **options))
        return method(sender, *args, **options)

    return send


async def execute(adapters: Sequence[Adapter[Any]], step: str) -> None:
    """Runs "begin", "prepare" or the empty "commit" on all branches, in parallel if their drivers allow it.

    After a database error it still waits for the other branches, so that their connections stay usable.
    """
    running: list[tuple[Adapter[Any], Driver]] = []
    failures: list[tuple[Adapter[Any], Exception]] = []
    for adapter, driver in [(adapter, adapter.driver or adapter.refuse()) for adapter in adapters]:
        try:
            adapter._undo_steps = () if step == "commit" else ("rollback",)
            driver.start(["COMMIT"] if step == "commit" else adapter._sql[step], step == "begin")
            running.insert(len(running) if driver.overlaps else 0, (adapter, driver))
        except Exception as error:
            if not is_database_error(error):
                raise
            failures.append((adapter, error))
    for adapter, driver in running:
        try:
            await driver.finish()
            if step == "prepare":
                adapter._undo_steps = ()
        except BaseException as error:
            if not isinstance(error, Exception) or not is_database_error(error):
                if driver.status() is None:  # The driver may have read half of a response.
                    await adapter._close()
                raise
            failures.append((adapter, error))
    for adapter, failure in failures:
        await adapter._call(adapter.translate, failure)
        raise failure
