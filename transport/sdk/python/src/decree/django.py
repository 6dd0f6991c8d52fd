"""Transaction blocks for Django, on PostgreSQL and MySQL."""

import functools
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

from django.db import Error, connections, transaction
from django.http.response import HttpResponseBase

from ._block import Block, checked
from ._cluster import Cluster
from ._drivers import IN_ERROR, Driver
from ._errors import Refused
from ._simulation import SimulatedClient, Simulation
from .adapter import Adapter, Stack, driver_for

__all__ = ["Simulation", "atomic", "join", "simulate"]

R = TypeVar("R")
P = ParamSpec("P")

IN_TRANSACTION = (
    "database {!r} is already in a transaction; call decree outside of atomic(). With ATOMIC_REQUESTS, "
    "make the block the view's outermost decorator, or mark the view with non_atomic_requests"
)


class _Adapter(Adapter[str]):
    # This is set for as long as the branch is responsible for the connection.
    block: Any = None
    hooks: Sequence[Any] = ()

    def __init__(self, alias: str) -> None:
        if not isinstance(alias, str):
            raise TypeError(f"expected an alias in DATABASES, not {alias!r}")
        self.alias, self.connection = alias, connections[alias]

    @classmethod
    def is_database(cls, value: object) -> bool:
        return isinstance(value, str) and value in connections

    def check(self) -> None:
        if self.connection.connection is None and not self.connection.in_atomic_block:
            try:
                self.connection.ensure_connection()
            except BaseException:
                self.disconnect()  # Django would keep a connection whose set-up was interrupted.
                raise
        if self.connection.in_atomic_block or not self.connection.autocommit:
            raise Refused(IN_TRANSACTION.format(self.alias))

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

    def release(self, committed: bool) -> None:
        if not self.driver or self.connection.closed_in_transaction:
            self.close()
        if self.block:
            if not committed:
                self.connection.set_rollback(True)
            self.block.__exit__(None, None, None)
            if self.connection.in_atomic_block:  # An inner atomic() was never left.
                self.disconnect()
            self.unguard()

    def close(self) -> None:
        if self.block:
            self.disconnect()
            self.unguard()

    def disconnect(self) -> None:
        """Makes Django connect again for the next statement, which resets the rest of its state."""
        connection = self.connection
        connection.in_atomic_block = connection.needs_rollback = False
        connection.atomic_blocks, connection.savepoint_ids = [], []
        with suppress(Error):
            connection.close()
        connection.connection = None

    def unguard(self) -> None:
        if self.wrap in self.connection.execute_wrappers:
            self.connection.execute_wrappers.remove(self.wrap)
        self.block = self.driver = None

    def run_hooks(self) -> None:
        if self.hooks:
            self.connection.run_on_commit = self.hooks
            self.connection.run_and_clear_commit_hooks()


class _IdleDriver(Driver):
    """A simulated branch has no statements of decree's, and its savepoint does the rollback."""

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        pass

    async def finish(self) -> None:
        pass

    async def rollback(self) -> None:
        pass


class _SimulatedAdapter(_Adapter):
    """Uses an ordinary atomic block, which is a savepoint inside a TestCase."""

    def check(self) -> None:
        if self.connection.in_atomic_block and not self.connection.atomic_blocks[-1]._from_testcase:
            raise Refused(IN_TRANSACTION.format(self.alias))

    def open(self) -> None:
        self.earlier_hooks = len(self.connection.run_on_commit)
        block = transaction.atomic(self.alias, durable=True)
        block.__enter__()
        self.block, self.driver = block, _IdleDriver(None)

    def flush(self) -> bool:
        if driver_for(self.connection.connection).status() == IN_ERROR:
            with self.connection.cursor() as cursor:
                cursor.execute("SELECT 1")  # This fails as PREPARE TRANSACTION would.
        return super().flush()

    def seal(self) -> None:
        hooks = self.connection.run_on_commit
        self.hooks, self.connection.run_on_commit = hooks[self.earlier_hooks :], hooks[: self.earlier_hooks]

    def release(self, committed: bool) -> None:
        if block := self.block:
            self.unguard()
            if not committed:
                self.connection.set_rollback(True)
            block.__exit__(None, None, None)

    def run_hooks(self) -> None:
        if self.connection.in_atomic_block:  # They wait for captureOnCommitCallbacks, as all hooks in a TestCase do.
            self.connection.run_on_commit += self.hooks
        else:
            super().run_hooks()


def _simulation_of_test_case(aliases: Collection[str]) -> Simulation | None:
    """Returns a simulation if TestCase or pytest-django has wrapped the databases in a transaction."""
    if not any(alias in connections and _test_case_blocks(connections[alias]) for alias in aliases or ["default"]):
        return None
    # All blocks of a test must find the same simulation, whichever aliases they have.
    owner = next(blocks[-1] for c in connections.all(initialized_only=True) if (blocks := _test_case_blocks(c)))
    simulation: Simulation = vars(owner).setdefault("_decree_simulation", Simulation())
    return simulation


def _test_case_blocks(connection: Any) -> list[Any]:
    # Django's own durable blocks make the same exception.
    return [block for block in getattr(connection, "atomic_blocks", ()) if block._from_testcase]


class _ErrorResponse(Exception):
    """Aborts the transaction of a decorated view, and carries the response that the view returned."""


class _Block(Block[str]):
    async def _resources(self) -> tuple[Mapping[str, Adapter[str]], Cluster]:
        if simulation := Simulation.active or _simulation_of_test_case(self._databases.values()):
            return await checked(_SimulatedAdapter, self._databases), SimulatedClient(simulation)
        return await super()._resources()

    def _check_value(self, value: R) -> R:
        # Django REST framework turns a view's exception into a response, and marks that with `exception`.
        if isinstance(value, HttpResponseBase) and value.status_code >= 400:
            rolling_back = any(connections[alias].needs_rollback for alias in self._databases.values())
            if rolling_back or getattr(value, "exception", False):
                raise _ErrorResponse(value)
        return value

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        in_transaction = super().__call__(function)

        @functools.wraps(function)
        def decorated(*args: P.args, **options: P.kwargs) -> R:
            try:
                return in_transaction(*args, **options)
            except _ErrorResponse as error:
                response: R = error.args[0]
                return response

        # A view is exempt from ATOMIC_REQUESTS in the databases of its block.
        exempt = getattr(function, "_non_atomic_requests", ())
        vars(decorated)["_non_atomic_requests"] = {*exempt, *self._databases.values()}
        return decorated


class _Stack(Stack[str]):
    _block = _Block


_stack = _Stack(_Adapter)

#: The value of each participant's keyword is the alias of its database in DATABASES.
atomic, join = _stack.transaction, _stack.join


def simulate(**participants: Callable[[Any], Any]) -> Simulation:
    """Returns a context manager for tests. Inside it, Django blocks use ordinary transactions and no cluster.

    Each keyword names a participant. Its function gets the payload of tx.add or tx.prepare, and
    returns the result or raises Aborted for a no vote.
    """
    return Simulation(participants)
