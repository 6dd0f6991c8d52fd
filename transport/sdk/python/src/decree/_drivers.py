"""Runs decree's statements on the driver's connection, below the ORM."""

import socket
import sys
from collections.abc import Sequence
from typing import Any

# These are values of libpq's PGTransactionStatusType and ExecStatusType.
IDLE, ACTIVE, UNKNOWN = 0, 1, 4
FATAL_ERROR = 7


class Driver:
    """Any PEP 249 connection with autocommit off. Its statements run when finish is called."""

    #: Whether start sends the statements, so that several databases work at the same time.
    overlaps = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        """If begin is true, the statements are the first of a transaction."""
        self.statements = statements

    def finish(self) -> None:
        """Waits for the statements, and raises the error of the first one that fails."""
        cursor = self.connection.cursor()
        for sql in self.statements:
            cursor.execute(sql)
        cursor.close()

    def status(self) -> int | None:
        """Returns libpq's transaction status, or None if the driver does not use libpq."""
        status = getattr(self.connection, "get_transaction_status", None)  # psycopg2
        return status() if status else None

    def copy_socket(self) -> socket.socket:
        """Returns a duplicate of the connection's socket. Another thread may call it."""
        # PyMySQL and pg8000 have no fileno method.
        owner = getattr(self.connection, "_usock", None) or getattr(self.connection, "_sock", self.connection)
        return socket.socket(fileno=socket.dup(owner.fileno()))


class Psycopg(Driver):
    """A psycopg 3 connection. Its cursors would send BEGIN separately, and wait for each result."""

    overlaps = True

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        connection, pgconn = self.connection, self.connection.pgconn
        text = "; ".join(statements)
        sql = text.encode("ascii" if text.isascii() else connection.info.encoding)
        with connection.lock:
            # An ORM's listener may have started the transaction already.
            if begin and pgconn.transaction_status == IDLE:
                sql = connection._get_tx_start_command() + b"; " + sql
            pgconn.send_query(sql)

    def finish(self) -> None:
        connection, psycopg = self.connection, sys.modules["psycopg"]
        with connection.lock:
            results = connection.wait(psycopg.generators.execute(connection.pgconn))
        for result in results:
            if result.status == FATAL_ERROR:
                raise psycopg.errors.error_from_result(result, encoding=connection.info.encoding)

    def status(self) -> int:
        status: int = self.connection.pgconn.transaction_status
        return status


def driver_for(connection: Any) -> Driver:
    kind = getattr(sys.modules.get("psycopg"), "Connection", ())
    return Psycopg(connection) if isinstance(connection, kind) else Driver(connection)
