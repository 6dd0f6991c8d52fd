"""Runs decree's statements on the driver's connection, below the ORM."""

import asyncio
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ._private import require

# These are values of libpq's PGTransactionStatusType and ExecStatusType.
IDLE, ACTIVE, IN_TRANSACTION, IN_ERROR, UNKNOWN = range(5)
FATAL_ERROR = 7
# A statement fails at once when its socket is shut down. After this many seconds it is cancelled instead.
STOP_TIMEOUT = 1.0


class Driver:
    """Any PEP 249 connection with autocommit off. Its statements run when finish is called.

    Only the coroutines of AsyncDriver and its subclasses ever suspend.
    """

    #: Whether start sends the statements, so that several databases work at the same time.
    overlaps = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        """If begin is true, the statements are the first of a transaction."""
        self.statements = statements

    async def finish(self) -> None:
        """Waits for the statements, and raises the error of the first one that fails."""
        cursor = self.connection.cursor()
        for sql in self.statements:
            cursor.execute(sql)
        cursor.close()

    async def commit(self) -> None:
        """Is called only if overlaps is false."""
        self.connection.commit()

    async def rollback(self) -> None:
        self.connection.rollback()

    async def ensure_idle(self) -> None:
        """Follows a PREPARE that left no transaction. A late statement that bypassed the ORM may have begun one."""
        if self.status() != IDLE:
            await self.rollback()

    async def drain(self) -> None:
        """Waits for statements that an interrupted finish has left running, if that is possible."""

    async def stop(self) -> None:
        """Makes it safe to close the connection."""

    def status(self) -> int | None:
        """Returns libpq's transaction status, or None if the driver does not know it."""
        status = getattr(self.connection, "get_transaction_status", None)  # psycopg2
        return status() if status else None

    def copy_socket(self) -> socket.socket:
        """Returns a duplicate of the connection's socket. Another thread may call it."""
        return socket.socket(fileno=socket.dup(self.fileno()))

    def fileno(self) -> int:
        # PyMySQL and pg8000 have no fileno method.
        owner = getattr(self.connection, "_usock", None) or getattr(self.connection, "_sock", self.connection)
        return int(owner.fileno())


class Psycopg(Driver):
    """A psycopg 3 connection. Its cursors would send BEGIN separately, and wait for each result.

    A signal handler's exception can interrupt a with statement after it has acquired
    the connection's lock, which is then never released. Such a connection counts as busy, and is closed.
    """

    overlaps = True

    def __init__(self, connection: Any) -> None:
        _require_psycopg(connection)
        super().__init__(connection)

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        with self.connection.lock:
            _send_query(self.connection, statements, begin)

    async def finish(self) -> None:
        with self.connection.lock:
            _check_results(self.connection, self.connection.wait(_receive_results(self.connection)))

    async def rollback(self) -> None:
        self.connection._num_transactions = 0  # Otherwise psycopg rejects the call.
        self.connection.rollback()

    async def stop(self) -> None:
        if self.connection.lock.locked():
            self.connection.lock = threading.Lock()  # Later calls then fail instead of waiting forever.

    def status(self) -> int:
        return ACTIVE if self.connection.lock.locked() else int(self.connection.pgconn.transaction_status)


def _require_psycopg(connection: Any) -> None:
    require("psycopg", connection, "_num_transactions", "_get_tx_start_command", "lock", "wait")


def psycopg_text(cursor: Any, query: Any = None, *_: object) -> str:
    """Returns the text of a statement, which psycopg also accepts as bytes, a Composable or a template string."""
    if isinstance(query, str | bytes):
        return query if isinstance(query, str) else query.decode(errors="replace")
    return str(query.as_string(cursor)) if hasattr(query, "as_string") else "?".join(getattr(query, "strings", ()))


def _send_query(connection: Any, statements: Sequence[str], begin: bool) -> None:
    text = "; ".join(statements)
    sql = text.encode("ascii" if text.isascii() else connection.info.encoding)
    # An ORM's listener may have started the transaction already.
    if begin and connection.pgconn.transaction_status == IDLE:
        sql = connection._get_tx_start_command() + b"; " + sql
    connection.pgconn.send_query(sql)


def _receive_results(connection: Any) -> Any:
    return sys.modules["psycopg"].generators.execute(connection.pgconn)


def _check_results(connection: Any, results: Sequence[Any]) -> None:
    for result in results:
        if result.status == FATAL_ERROR:
            raise sys.modules["psycopg"].errors.error_from_result(result, encoding=connection.info.encoding)


class AsyncDriver(Driver):
    """A connection like PEP 249's whose methods are coroutines, as in aiomysql and asyncmy.

    The statements run in a task. Several databases therefore work at the same time, and a
    cancellation of the block does not leave half of a response unread.
    """

    overlaps = True
    task: asyncio.Task[None] | None = None

    async def run(self, statements: Sequence[str], begin: bool) -> None:
        async with self.connection.cursor() as cursor:
            for sql in statements:
                await cursor.execute(sql)

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        self.task = asyncio.create_task(self.run(statements, begin))
        self.task.add_done_callback(lambda task: task.cancelled() or task.exception())  # asyncio would log it.

    async def finish(self) -> None:
        if task := self.task:
            await self.drain()
            task.result()

    async def rollback(self) -> None:
        await self.connection.rollback()

    async def drain(self) -> None:
        if task := self.task:
            if not task.done():
                await asyncio.wait([task])
            self.task = None

    async def stop(self) -> None:
        # The task must stop watching the socket's descriptor before another connection can get that number.
        if (task := self.task) and not task.done():
            with suppress(Exception), self.copy_socket() as copy:
                copy.shutdown(socket.SHUT_RDWR)
            try:
                await asyncio.wait([task], timeout=STOP_TIMEOUT)
            finally:
                task.cancel()

    def status(self) -> int | None:
        return ACTIVE if self.task and not self.task.done() else self.idle_status()

    def idle_status(self) -> int | None:
        return None

    def fileno(self) -> int:
        transport = getattr(self.connection, "_transport", None) or self.connection._writer.transport
        return int(transport.get_extra_info("socket").fileno())


class AsyncPsycopg(AsyncDriver):
    def __init__(self, connection: Any) -> None:
        _require_psycopg(connection)
        super().__init__(connection)

    async def run(self, statements: Sequence[str], begin: bool) -> None:
        async with self.connection.lock:
            _send_query(self.connection, statements, begin)
            _check_results(self.connection, await self.connection.wait(_receive_results(self.connection)))

    async def rollback(self) -> None:
        self.connection._num_transactions = 0
        await self.connection.rollback()

    def idle_status(self) -> int:
        return int(self.connection.pgconn.transaction_status)

    def fileno(self) -> int:
        return int(self.connection.fileno())


def unwrap_asyncpg(connection: Any) -> Any:
    """Returns the connection behind the proxy that a pool hands out."""
    if not issubclass(type(connection), sys.modules["asyncpg"].Connection):  # isinstance also accepts a proxy.
        require("asyncpg", connection, "_con")
        connection = connection._con or connection
    return connection


class Asyncpg(AsyncDriver):
    """An asyncpg connection. Its own transactions would send BEGIN separately."""

    def __init__(self, connection: Any) -> None:
        super().__init__(unwrap_asyncpg(connection))
        require("asyncpg", self.connection, "_top_xact", "_protocol", "_check_open")

    def begin_statement(self) -> str:
        return "BEGIN"

    def track(self, transaction: Any) -> None:
        """Tells asyncpg whether a transaction is open. If one is, Connection.transaction makes a savepoint."""
        self.connection._top_xact = transaction

    async def run(self, statements: Sequence[str], begin: bool) -> None:
        connection = self.connection
        connection._check_open()
        if begin and not connection.is_in_transaction():
            self.track(connection.transaction())
            statements = [self.begin_statement(), *statements]
        elif statements[0] in ("COMMIT", "ROLLBACK"):
            self.track(None)
        query = type(connection._protocol).query  # _asyncpg_screen wraps it to screen the application's statements.
        await getattr(query, "__wrapped__", query)(connection._protocol, "; ".join(statements), None)

    async def rollback(self) -> None:
        if self.idle_status() == IDLE:
            self.track(None)
        else:
            await self.run(["ROLLBACK"], False)

    async def ensure_idle(self) -> None:
        await self.rollback()  # asyncpg does not notice that PREPARE has ended its transaction.

    def idle_status(self) -> int:
        if self.connection.is_closed():
            return UNKNOWN
        return IN_TRANSACTION if self.connection.is_in_transaction() else IDLE


def driver_for(connection: Any) -> Driver:
    """Returns the driver for a connection of psycopg 3, asyncpg, aiomysql, asyncmy or any PEP 249 module."""
    for module, name, driver in (
        ("psycopg", "Connection", Psycopg),
        ("psycopg", "AsyncConnection", AsyncPsycopg),
        ("asyncpg", "Connection", Asyncpg),
        ("aiomysql", "Connection", AsyncDriver),
        ("asyncmy", "Connection", AsyncDriver),
    ):
        if isinstance(connection, getattr(sys.modules.get(module), name, ())):
            return driver(connection)
    return Driver(connection)
