"""Transaction blocks for psycopg 3, with synchronous or asynchronous connections."""

from typing import Any

from psycopg import AsyncConnection, Connection

from . import _psycopg_screen  # noqa: F401
from ._drivers import IDLE, UNKNOWN
from ._errors import Refused
from ._private import require
from ._scope import refuse_late_task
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

    def check(self) -> None:
        # A broken connection has the status UNKNOWN, and psycopg reports it in open.
        status = self.connection.pgconn.transaction_status
        if status != UNKNOWN and (status != IDLE or self.connection._num_transactions):
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> None:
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


_stack: Stack[Connection[Any]] = Stack(_Adapter)
_async_stack = AsyncStack(_AsyncAdapter)

transaction, join = _stack.transaction, _stack.join
async_transaction, async_join = _async_stack.transaction, _async_stack.join
