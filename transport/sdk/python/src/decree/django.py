"""Transaction blocks for Django, on PostgreSQL and MySQL."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Any

from django.db import Error, connections, transaction

from . import _block
from ._branch import Branch
from ._client import Client
from ._drivers import driver_for
from ._errors import Refused
from ._transaction import Transaction


class _Branch(Branch):
    # This is set for as long as the branch is responsible for the connection.
    block: Any = None
    hooks: Sequence[Any] = ()

    def __init__(self, alias: str) -> None:
        if not isinstance(alias, str):
            raise TypeError(f"expected an alias in DATABASES, not {alias!r}; attempts is an argument of run")
        self.alias, self.connection = alias, connections[alias]

    def check(self) -> None:
        if self.connection.connection is None and not self.connection.in_atomic_block:
            try:
                self.connection.ensure_connection()
            except BaseException:
                self.disconnect()  # Django would keep a connection whose set-up was interrupted.
                raise
        if self.connection.in_atomic_block or not self.connection.autocommit:
            raise Refused(
                f"database {self.alias!r} is already in a transaction; "
                "call decree outside of atomic(), ATOMIC_REQUESTS and django.test.TestCase"
            )

    def open(self) -> None:
        self.block = transaction.atomic(self.alias, durable=True)
        self.block.__enter__()
        self.driver = driver_for(self.connection.connection)

    def guard(self) -> None:
        self.connection.execute_wrappers.insert(0, self.wrap)

    def wrap(self, execute: Callable[..., Any], sql: object, *args: Any) -> Any:
        self.screen(sql)
        return execute(sql, *args)

    def translate(self, error: Exception) -> None:
        with self.connection.wrap_database_errors:
            raise error

    def flush(self) -> bool:
        # This raises after set_rollback(True) or a caught ORM error, before any branch is prepared.
        self.connection.validate_no_broken_transaction()
        return False

    def seal(self) -> None:
        # Django would drop the hooks if the empty COMMIT failed, and would otherwise run them while
        # the other databases are still read-only.
        self.hooks, self.connection.run_on_commit = self.connection.run_on_commit, []

    def has_hooks(self) -> bool:
        return bool(self.hooks)

    def rollback(self) -> None:
        if not self.driver or self.connection.closed_in_transaction:
            self.close()
        self.run_undo()
        if self.block:
            self.connection.set_rollback(True)
            self.commit()

    def commit(self) -> None:
        if self.block:
            self.block.__exit__(None, None, None)
            if self.connection.in_atomic_block:  # An inner atomic() was never left.
                self.disconnect()
            self.release()

    def close(self) -> None:
        if self.block:
            self.disconnect()
            self.release()

    def disconnect(self) -> None:
        """Makes Django connect again for the next statement, which resets the rest of its state."""
        connection = self.connection
        connection.in_atomic_block = connection.needs_rollback = False
        connection.atomic_blocks, connection.savepoint_ids = [], []
        with suppress(Error):
            connection.close()
        connection.connection = None

    def release(self) -> None:
        if self.wrap in self.connection.execute_wrappers:
            self.connection.execute_wrappers.remove(self.wrap)
        self.block = self.driver = None

    def run_hooks(self) -> None:
        if self.hooks:
            self.connection.run_on_commit = self.hooks
            self.connection.run_and_clear_commit_hooks()


def _is_database(value: object) -> bool:
    return isinstance(value, str) and value in connections


def atomic(
    *,
    client: Client | None = None,
    timeout: float = 30,
    isolation: str | None = None,
    lock_timeout: float | str | None = None,
    **aliases: str,
) -> _block.Block[str]:
    """Returns a block that commits in all databases or in none.

    The timeouts are in seconds. isolation is "read committed", "repeatable read" or "serializable".
    Each other keyword names a participant, and its value is the alias of that database in DATABASES.
    """
    settings = _block.settings(aliases, _is_database, isolation=isolation, lock_timeout=lock_timeout)
    return _block.Block(_Branch, aliases, client, timeout, settings)


def join(
    header: str,
    /,
    *,
    client: Client | None = None,
    isolation: str | None = None,
    lock_timeout: float | str | None = None,
    **aliases: str,
) -> AbstractContextManager[Transaction]:
    """Returns a block that prepares its work as part of the calling service's transaction."""
    settings = _block.settings(aliases, _is_database, isolation=isolation, lock_timeout=lock_timeout)
    return _block.join(_Branch, aliases, client, header, settings)
