"""Transaction blocks for psycopg 3, with synchronous or asynchronous connections."""

from collections.abc import Mapping
from contextlib import AsyncExitStack, ExitStack
from typing import Any

from psycopg import AsyncConnection, Connection

from . import _psycopg_screen  # noqa: F401
from ._drivers import IDLE, UNKNOWN
from ._errors import Refused
from ._private import require
from ._scope import refuse_late_task
from ._simulation import CHECK_COMMIT, IdleDriver, Simulation
from .adapter import Adapter, AsyncStack, Stack, driver_for


class _Adapter[T](Adapter[T]):
    """It does the bookkeeping of Connection.transaction itself, which would send BEGIN separately."""

    kind: type[Any] = Connection
    autocommit: bool | None = None

    def __init__(self, connection: T) -> None:
        if not isinstance(connection, self.kind):
            raise TypeError(
                f"expected a psycopg.{self.kind.__name__}, not {type(connection).__name__}; "
                "transaction and join take a Connection, and async_transaction and async_join an AsyncConnection"
            )
        require("psycopg", connection, "_num_transactions", "_autocommit", "_check_connection_ok")
        self.connection: Any = connection

    @classmethod
    def _simulation(cls, databases: Mapping[str, T]) -> tuple[type[Adapter[T]], Simulation] | None:
        adapter: Any = _SimulatedAdapter if cls.kind is Connection else _SimulatedAsyncAdapter
        return (adapter, Simulation.active) if Simulation.active else None

    def check(self) -> None:
        # A broken connection has the status UNKNOWN, and psycopg reports it in open.
        status = self.connection.pgconn.transaction_status
        if status != UNKNOWN and (status != IDLE or self.connection._num_transactions):
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> Any:
        connection = self.connection
        connection._check_connection_ok()
        self.autocommit = connection._autocommit
        self.driver = driver_for(connection)
        connection._num_transactions = 1  # psycopg now rejects commit() and rollback().

    def can_reopen(self) -> bool:
        return not self.connection.closed

    def guard(self) -> None:
        connection = self.connection
        connection._decree_screen = self.screen
        # If anything ends the transaction below the cursors, psycopg asks for a BEGIN before the next statement.
        connection._autocommit, connection._get_tx_start_command = False, self.refuse

    def release(self, committed: bool) -> None:
        if self.autocommit is not None:
            connection = self.connection
            connection._autocommit, connection._num_transactions = self.autocommit, 0
            connection._decree_screen = None if committed else refuse_late_task
            vars(connection).pop("_get_tx_start_command", None)

    def close(self) -> None:
        self.connection.pgconn.finish()  # Connection.close can return it to its pool instead.
        self.release(False)


class _AsyncAdapter(_Adapter[AsyncConnection[Any]]):
    kind = AsyncConnection


class _SimulatedAdapter(_Adapter[Any]):
    """Uses Connection.transaction, which is a savepoint if the test has opened one too."""

    # The transaction, and the exit stack that ends it, from open until release.
    transaction: Any = None
    exits: Any = None

    def check(self) -> None:
        if not self.connection._num_transactions or getattr(self.connection, "_decree_simulated", False):
            super().check()

    def open(self) -> Any:
        self.exits = ExitStack()
        self.opened(self.exits.enter_context(self.connection.transaction()))

    def opened(self, transaction: Any) -> None:
        self.transaction, self.driver, self._sql.postgres = transaction, IdleDriver(self.connection), True
        self.connection._decree_simulated = True

    def guard(self) -> None:
        self.connection._decree_screen = self.screen

    def flush(self) -> Any:
        self.connection.execute(CHECK_COMMIT, prepare=False)
        return False

    def release(self, committed: bool) -> Any:
        if not (transaction := self.transaction):
            return None
        self.transaction, self.connection._decree_simulated = None, False
        self.connection._decree_screen = None if committed else refuse_late_task
        transaction.force_rollback = not committed
        return self.exits.close() if self.kind is Connection else self.exits.aclose()

    def close(self) -> Any:
        return self.release(False)  # The test's own transaction needs the connection.


class _SimulatedAsyncAdapter(_SimulatedAdapter):
    kind = AsyncConnection

    async def open(self) -> None:
        self.exits = AsyncExitStack()
        self.opened(await self.exits.enter_async_context(self.connection.transaction()))

    async def flush(self) -> bool:
        await self.connection.execute(CHECK_COMMIT, prepare=False)
        return False


_stack: Stack[Connection[Any]] = Stack(_Adapter)
_async_stack = AsyncStack(_AsyncAdapter)

transaction, join = _stack.transaction, _stack.join
async_transaction, async_join = _async_stack.transaction, _async_stack.join
