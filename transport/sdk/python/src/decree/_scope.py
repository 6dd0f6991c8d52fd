"""Knows which block the running code is in, and refuses the writes that would not share its outcome."""

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NoReturn

from ._errors import Refused
from ._protocol import is_write


class Scope:
    """A block's transaction. An instance of this class itself has no txid, and stands for outside_transaction."""

    txid = ""
    _open = True
    # Why the transaction cannot commit, even if the application has caught this error.
    _failure: BaseException | None = None
    # Whether an asynchronous block has failed. The tasks that it started may still be running.
    _abandoned = False
    # Until when those tasks cannot write on other connections. One may be a worker, which must not be refused forever.
    _refuses_tasks_until = 0.0
    # The block's adapters by participant, while it is open.
    _branches: Mapping[str, Any] = {}

    def __init__(self) -> None:
        self._outer: Scope | None = innermost()

    def _refuse(self, message: str) -> NoReturn:
        error = Refused(message, self.txid)
        self._failure = self._failure or error
        raise error


# A block never resets this, because a framework may enter and leave it in different contexts. A task
# inherits it from the block that started the task.
latest: ContextVar[Scope | None] = ContextVar("decree_transaction", default=None)


def innermost() -> Scope | None:
    scope = latest.get()
    while scope and not scope._open:
        scope = scope._outer
    return scope


def restricting() -> Scope | None:
    """Returns the failed block that has started this task, while it refuses the task's writes, or else innermost()."""
    scope = latest.get()
    while scope and not scope._open and not (scope._abandoned and time.monotonic() < scope._refuses_tasks_until):
        scope = scope._outer
    return scope


@contextmanager
def entered(scope: Scope) -> Iterator[None]:
    previous = latest.get()
    latest.set(scope)
    try:
        yield
    finally:
        latest.set(previous)


@contextmanager
def outside_transaction() -> Iterator[None]:
    """Returns a context manager in which other connections, blocks and submissions work as if no block were open.

    Their writes stay if the block aborts. A write on one of the block's own connections raises Refused.
    Use a plain `with` statement in asynchronous code too. Tasks that start inside it stay outside the block.
    """
    with entered(Scope()):
        yield


def refuse_separate(what: str, fix: str, txid: str = "") -> None:
    """Refuses work that commits separately from the open block, if there is one and it does not have this txid."""
    scope = restricting()
    if scope and scope._abandoned:
        raise Refused(
            f"{what} would commit although this task was started in the block of transaction {scope.txid}, which has "
            "failed; use asyncio.TaskGroup to end the task with the block, or start it in "
            "`with decree.outside_transaction():`",
            scope.txid,
        )
    if scope and scope.txid not in ("", txid):
        scope._refuse(
            f"{what} would stay committed if the open block aborts; {fix}. "
            "To commit it separately on purpose, put it in `with decree.outside_transaction():`"
        )


def check_write(
    connection: object, sql: str, postgres: bool = True, database: object = "", fix: str = "name it in the block"
) -> None:
    """Refuses a write on a connection that the open block does not hold. database and fix are for the message."""
    scope = restricting()
    if not scope:
        return
    while scope:  # A joined block can be inside its caller's, and any block inside outside_transaction.
        for branch in scope._branches.values():
            if branch._holds(connection):
                branch._check_not_suspended(sql)
                return
        scope = scope._outer
    if is_write(sql, postgres):
        refuse_separate("a write on another connection" + (f", to {database!r}," if database else ""), fix)


def refuse_late_task() -> None:
    """Stops a task that has outlived its failed block, as the others in asyncio.gather do when one fails."""
    if (tx := latest.get()) and tx._abandoned:
        raise Refused(f"this task was started in the block of transaction {tx.txid}, which has failed", tx.txid)
