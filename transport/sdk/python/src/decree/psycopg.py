"""Transaction blocks for psycopg 3."""

import functools
from contextlib import AbstractContextManager
from typing import Any

from psycopg import Connection
from psycopg.sql import Composable

from . import _block
from ._branch import Branch
from ._client import Client
from ._drivers import IDLE, UNKNOWN, Psycopg
from ._errors import Refused
from ._transaction import Transaction


@functools.lru_cache(maxsize=32)
def _screening(factory: type[Any]) -> type[Any]:
    """Returns a cursor class that lets its connection's branch screen each statement."""

    class Cursor(factory):  # type: ignore[misc]
        def execute(self, query: Any, *args: Any, **options: Any) -> Any:
            if branch := getattr(self.connection, "_decree_branch", None):
                branch.screen(query.as_bytes(self) if isinstance(query, Composable) else query)
            return super().execute(query, *args, **options)

    return Cursor


class _Branch(Branch):
    """It does the bookkeeping of Connection.transaction itself, which would send BEGIN separately."""

    def __init__(self, connection: Connection[Any]) -> None:
        if not isinstance(connection, Connection):
            raise TypeError(f"expected a synchronous psycopg.Connection, not {type(connection).__name__}")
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
        self.driver = Psycopg(connection)
        connection._num_transactions = 1  # psycopg now rejects commit() and rollback().

    def can_reopen(self) -> bool:
        return not self.connection.closed

    def guard(self) -> None:
        connection = self.connection
        connection._decree_branch = self
        if isinstance(connection.cursor_factory, type):
            connection.cursor_factory = _screening(connection.cursor_factory)
        # A cursor that is older than the block is not screened. If it ends the transaction,
        # psycopg asks for a BEGIN statement before it runs anything else.
        connection._autocommit, connection._get_tx_start_command = False, self.refuse

    def release(self) -> None:
        if self.driver:
            connection = self.connection
            connection._autocommit, connection.cursor_factory = self.saved
            connection._num_transactions, connection._decree_branch = 0, None
            vars(connection).pop("_get_tx_start_command", None)

    def rollback(self) -> None:
        self.release()
        self.run_undo()

    def close(self) -> None:
        if self.driver:
            self.connection.pgconn.finish()  # Connection.close can return it to its pool instead.
            self.commit()

    def commit(self) -> None:
        self.release()
        self.driver = None


def _is_database(value: object) -> bool:
    return isinstance(value, Connection)


def transaction(
    *,
    client: Client | None = None,
    timeout: float = 30,
    isolation: str | Connection[Any] | None = None,
    lock_timeout: float | Connection[Any] | None = None,
    **connections: Connection[Any],
) -> _block.Block[Connection[Any]]:
    """Returns a block that commits on all connections or on none. The other keywords name the participants.

    The timeouts are in seconds. isolation is "read committed", "repeatable read" or "serializable".
    """
    settings = _block.settings(connections, _is_database, isolation=isolation, lock_timeout=lock_timeout)
    return _block.Block(_Branch, connections, client, timeout, settings)


def join(
    header: str,
    /,
    *,
    client: Client | None = None,
    isolation: str | Connection[Any] | None = None,
    lock_timeout: float | Connection[Any] | None = None,
    **connections: Connection[Any],
) -> AbstractContextManager[Transaction]:
    """Returns a block that prepares its work as part of the calling service's transaction."""
    settings = _block.settings(connections, _is_database, isolation=isolation, lock_timeout=lock_timeout)
    return _block.join(_Branch, connections, client, header, settings)
