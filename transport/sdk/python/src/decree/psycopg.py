"""Transaction blocks for psycopg 3, with synchronous or asynchronous connections."""

import functools
from typing import Any, TypeVar

from psycopg import AsyncConnection, Connection
from psycopg.sql import Composable

from ._drivers import IDLE, UNKNOWN
from ._errors import Refused
from ._private import require
from ._transaction import refuse_late_task
from .adapter import Adapter, AsyncStack, Stack, driver_for

T = TypeVar("T")


@functools.lru_cache(maxsize=32)
def _screening(factory: type[Any]) -> type[Any]:
    """Returns a cursor class that lets its connection's adapter screen each statement."""

    class Cursor(factory):  # type: ignore[misc]
        def execute(self, query: Any, *args: Any, **options: Any) -> Any:
            if adapter := getattr(self.connection, "_decree_adapter", None):
                adapter.screen(query.as_bytes(self) if isinstance(query, Composable) else query)
            return super().execute(query, *args, **options)

    return Cursor


class _Adapter(Adapter[T]):
    """It does the bookkeeping of Connection.transaction itself, which would send BEGIN separately."""

    kind: type[Any] = Connection
    saved: tuple[bool, Any] | None = None

    def __init__(self, connection: T) -> None:
        if not isinstance(connection, self.kind):
            raise TypeError(
                f"expected a psycopg.{self.kind.__name__}, not {type(connection).__name__}; "
                "transaction and join take a Connection, and async_transaction and async_join an AsyncConnection"
            )
        require("psycopg", connection, "_num_transactions", "_autocommit", "_check_connection_ok", "_start_query")
        self.connection: Any = connection

    def check(self) -> None:
        # A broken connection has the status UNKNOWN, and psycopg reports it in open.
        status = self.connection.pgconn.transaction_status
        if status != UNKNOWN and (status != IDLE or self.connection._num_transactions):
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> None:
        connection = self.connection
        connection._check_connection_ok()
        self.saved = connection._autocommit, connection.cursor_factory
        self.driver = driver_for(connection)
        connection._num_transactions = 1  # psycopg now rejects commit() and rollback().

    def can_reopen(self) -> bool:
        return not self.connection.closed

    def guard(self) -> None:
        connection = self.connection
        connection._decree_adapter = self
        if isinstance(connection.cursor_factory, type):
            connection.cursor_factory = _screening(connection.cursor_factory)
        # A cursor that is older than the block is not screened. If it ends the transaction,
        # psycopg asks for a BEGIN statement before it runs anything else.
        connection._autocommit, connection._get_tx_start_command = False, self.refuse

    def release(self, committed: bool) -> None:
        if self.saved:
            connection = self.connection
            connection._autocommit, connection.cursor_factory = self.saved
            connection._num_transactions, connection._decree_adapter = 0, None
            vars(connection).pop("_get_tx_start_command", None)

    def close(self) -> None:
        self.connection.pgconn.finish()  # Connection.close can return it to its pool instead.
        self.release(False)


class _AsyncAdapter(_Adapter[AsyncConnection[Any]]):
    kind = AsyncConnection

    def release(self, committed: bool) -> None:
        super().release(committed)
        connection = self.connection

        def start_query() -> Any:
            """Keeps the block's remaining tasks off the connection until other code uses it."""
            refuse_late_task()
            del connection._start_query
            return connection._start_query()

        if not committed and not connection.closed:
            connection._start_query = start_query  # psycopg calls this once a statement has the connection's lock.


_stack: Stack[Connection[Any]] = Stack(_Adapter)
_async_stack = AsyncStack(_AsyncAdapter)

transaction, join = _stack.transaction, _stack.join
async_transaction, async_join = _async_stack.transaction, _async_stack.join
