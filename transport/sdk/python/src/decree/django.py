"""Transaction blocks for Django, on PostgreSQL and MySQL.

Each branch is one Atomic, which is entered once and left once, even if its connection is lost. Plugins
such as query caches patch these two calls, and keep a stack of their own that must stay balanced.

A block differs from transaction.atomic in these ways, besides those in docs/build/python.md:

- Your `on_commit` hooks run after all databases have committed, one database after another in the order of the
  keywords.
- If a plugin fails while the `atomic()` ends, for example because its cache is down, the block logs the error
  instead of raising it.
- The library's own statements do not appear in `connection.queries` or in execute wrappers.
"""

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from copy import copy
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from django.conf import settings
from django.core.handlers import base, exception
from django.db import Error, connections, transaction
from django.db.backends.utils import CursorWrapper
from django.http.response import HttpResponseBase

from ._block import Block
from ._drivers import IN_ERROR, UNKNOWN, psycopg_text
from ._errors import Aborted, Refused
from ._labels import Labels, serving
from ._private import overridden, require, wrap_methods
from ._scope import check_write, innermost, outside_transaction, restricting
from ._simulation import IdleDriver, Simulation, simulate
from ._transaction import Transaction, abort_reason
from .adapter import Adapter, Stack, driver_for

__all__ = ["Simulation", "atomic", "join", "simulate"]


IN_TRANSACTION = (
    "database {!r} is already in a transaction; call decree outside of atomic(). With ATOMIC_REQUESTS, "
    "make the block the view's outermost decorator, or mark the view with non_atomic_requests"
)
NOT_NAMED = (
    "name the alias in the block and use it in the block's thread. If it holds only a cache, sessions or logs, "
    'set "DECREE_OUTSIDE_TRANSACTION": True in its DATABASES entry'
)
USE_ABORT = "to roll back without an exception, call decree.current().abort() inside the block"
# The adapter uses these undocumented attributes of a connection.
_PRIVATE = (
    *("in_atomic_block", "atomic_blocks", "savepoint_ids", "needs_rollback", "closed_in_transaction", "autocommit"),
    *("run_on_commit", "run_and_clear_commit_hooks", "_commit", "set_autocommit"),
    *("ensure_connection", "validate_no_broken_transaction", "wrap_database_errors"),
)


class _Adapter(Adapter[str]):
    # The Atomic, until it is left.
    block: Any = None
    # The on_commit hooks that exist once the Atomic is entered, such as a plugin's, and those that the block adds.
    earlier_hooks: Sequence[Any] = ()
    hooks: Sequence[Any] = ()

    def __init__(self, alias: str) -> None:
        if not isinstance(alias, str):
            raise TypeError(f"expected an alias in DATABASES, not {alias!r}")
        self.alias, self.connection = alias, connections[alias]
        require("Django", self.connection, *_PRIVATE)

    @classmethod
    def _simulation(cls, databases: Mapping[str, str]) -> tuple[type[Adapter[str]], Simulation] | None:
        simulation = Simulation.active or _simulation_of_test_case(databases.values())
        return (_SimulatedAdapter, simulation) if simulation else None

    def check(self) -> None:
        if self.connection.connection is None and not self.connection.in_atomic_block:
            try:
                self.connection.ensure_connection()
            except BaseException:
                self.close()  # Django would keep a connection whose set-up was interrupted.
                raise
        if self.connection.in_atomic_block or not self.connection.autocommit:
            raise Refused(IN_TRANSACTION.format(self.alias))

    def open(self) -> None:
        self.block = transaction.atomic(self.alias, durable=True)
        self.block.__enter__()
        self.earlier_hooks = list(self.connection.run_on_commit)
        self.driver = driver_for(self.connection.connection)

    def guard(self) -> None:
        self.connection._decree_screen = self.screen

    def translate(self, error: Exception) -> None:
        with self.connection.wrap_database_errors:
            raise error

    def flush(self) -> bool:
        try:  # This raises after set_rollback(True) or a caught ORM error, before any branch is prepared.
            self.connection.validate_no_broken_transaction()
        except transaction.TransactionManagementError as error:
            error.args = (f"{error} Nothing was committed; {USE_ABORT}.",)
            raise
        return False

    def seal(self) -> None:
        # Django would run the application's hooks before the Atomics of the other databases are left.
        self.hooks = self.connection.run_on_commit[len(self.earlier_hooks) :]
        del self.connection.run_on_commit[len(self.earlier_hooks) :]

    def has_hooks(self) -> bool:
        return bool(self.hooks)

    async def _undo(self) -> None:
        if self.connection.closed_in_transaction:
            self.driver = None  # Django's pool may have given the connection to another thread.
        await super()._undo()

    def release(self, committed: bool) -> None:
        """Leaves the Atomic so that plugins see decree's outcome, whatever happens to the connection.

        Django would take a failure of the empty COMMIT for a rollback, and would reconnect to restore
        autocommit. Both calls are therefore intercepted, and a failure is raised afterwards.
        """
        if not self.block:
            return
        connection = self.connection
        # A savepoint belongs to an inner atomic() that was never left.
        if not self.driver or connection.closed_in_transaction or connection.savepoint_ids:
            self.close()
        connection.run_on_commit, connection.needs_rollback = [], False
        failures: list[BaseException] = []

        def if_connected(method: Callable[..., None], *args: object) -> None:
            try:
                if connection.connection is not None:
                    method(*args)
            except BaseException as error:
                failures.append(error)
                self.close()

        def set_autocommit(method: Callable[..., None], *args: object) -> None:
            intercepted.close()
            if_connected(method, *args)
            if self._committed:
                self.run(self.earlier_hooks)

        with ExitStack() as intercepted:
            commit, restore = (
                partial(if_connected, connection._commit),
                partial(set_autocommit, connection.set_autocommit),
            )
            intercepted.enter_context(overridden(connection, _commit=commit, set_autocommit=restore))
            self.leave()
        if failures:
            raise failures[0]

    def leave(self) -> None:
        """Passes an exception only after a certain abort, so that caches drop every row that may have changed."""
        block, error = self.block, self._aborted_by
        self.block = self.driver = self.connection._decree_screen = None
        if error is None:
            block.__exit__(None, None, None)
        else:
            block.__exit__(type(error), error, error.__traceback__)

    def close(self) -> None:
        """Makes Django connect again for the next statement, which resets the rest of its state."""
        connection = self.connection
        connection.in_atomic_block = connection.needs_rollback = False
        connection.atomic_blocks, connection.savepoint_ids = [], []
        with suppress(Error):
            connection.close()
        connection.connection, connection.closed_in_transaction = None, False

    def run_hooks(self) -> None:
        self.run(self.hooks)

    def run(self, hooks: Sequence[Any]) -> None:
        if hooks:
            self.connection.run_on_commit = list(hooks)
            self.connection.run_and_clear_commit_hooks()


def _screened(method: Callable[..., Any]) -> Callable[..., Any]:
    def execute(cursor: Any, *args: Any, **options: Any) -> Any:
        connection = cursor.db
        if (screen := getattr(connection, "_decree_screen", None)) or restricting():
            sql = psycopg_text(cursor.cursor, args[0]) if args else "CALL"
            if screen:
                screen(sql)
            elif connection.settings_dict.get("DECREE_OUTSIDE_TRANSACTION"):
                with outside_transaction():  # _psycopg_screen may see the statement too.
                    return method(cursor, *args, **options)
            else:
                check_write(connection, sql, connection.vendor != "mysql", connection.alias, NOT_NAMED)
        return method(cursor, *args, **options)

    return execute


def _aborting(method: Callable[..., Any]) -> Callable[..., Any]:
    """A block in a middleware gets only a response. The method's second argument is the view's error or response."""

    def handle(*args: Any, **options: Any) -> Any:
        if len(args) > 1 and isinstance(tx := innermost(), Transaction):
            if isinstance(args[1], Exception):
                tx.abort(abort_reason(args[1]))
            elif getattr(args[1], "exception", None) is True:  # Django REST framework has caught the error.
                tx.abort(f"the view responded with status {args[1].status_code}")
        return method(*args, **options)

    return handle


def _labels_of(request: Any) -> Labels:
    """Django has no name for a project, so the package of its root URLconf stands for one."""
    urlconf, match = getattr(settings, "ROOT_URLCONF", ""), getattr(request, "resolver_match", None)
    return {
        "app": urlconf.partition(".")[0] if isinstance(urlconf, str) else "",
        "route": f"{request.method} /{match.route}" if match else "",
    }


def _labelling(method: Callable[..., Any]) -> Callable[..., Any]:
    def get_response(handler: Any, request: Any) -> Any:
        with serving(partial(_labels_of, request)):
            return method(handler, request)

    async def get_response_async(handler: Any, request: Any) -> Any:
        with serving(partial(_labels_of, request)):
            return await method(handler, request)

    return get_response_async if iscoroutinefunction(method) else get_response


wrap_methods("Django", base.BaseHandler, _labelling, "get_response", "get_response_async")
wrap_methods("Django", exception, _aborting, "response_for_exception")
wrap_methods("Django", base.BaseHandler, _aborting, "process_exception_by_middleware", "check_response")
# An execute wrapper could not be added to the connections that other threads already have.
wrap_methods("Django", CursorWrapper, _screened, "_execute", "_executemany", "callproc")


class _SimulatedAdapter(_Adapter):
    """Uses an ordinary atomic block, which is a savepoint inside a TestCase."""

    def check(self) -> None:
        if self.connection.in_atomic_block and not self.connection.atomic_blocks[-1]._from_testcase:
            raise Refused(IN_TRANSACTION.format(self.alias))

    def open(self) -> None:
        block = transaction.atomic(self.alias, durable=True)
        block.__enter__()
        self.block, self.driver = block, IdleDriver(self.connection.connection)
        self.earlier_hooks = list(self.connection.run_on_commit)

    def flush(self) -> bool:
        if _has_failed(self.connection) and not self.connection.needs_rollback:
            with self.connection.cursor() as cursor:
                cursor.execute("SELECT 1")  # This fails as PREPARE TRANSACTION would.
        return super().flush()

    def release(self, committed: bool) -> None:
        if self.block:
            if not committed:
                self.connection.set_rollback(True)
            self.leave()

    def close(self) -> None:
        pass  # The test's own transaction needs the connection.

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
    require("Django", connection, "atomic_blocks")
    for block in connection.atomic_blocks:
        require("Django", block, "_from_testcase")
    return [block for block in connection.atomic_blocks if block._from_testcase]


def _has_failed(connection: Any) -> bool:
    # Django does not notice an error in a raw statement.
    return connection.needs_rollback or driver_for(connection.connection).status() in (IN_ERROR, UNKNOWN)


class _Block(Block[str]):
    def _check_value[R](self, tx: Transaction, value: R) -> R:
        if not isinstance(value, HttpResponseBase) or tx._requested_abort:
            return value
        if value.status_code >= 400:
            failed = tx._failure or any(_has_failed(connections[alias]) for alias in self._databases.values())
            # Django REST framework turns a view's exception into a response, and marks that with `exception`.
            if isinstance(value, getattr(sys.modules.get("rest_framework.response"), "Response", ())):
                require("djangorestframework", value, "exception")
            if failed or getattr(value, "exception", False):
                tx.abort(f"the view responded with status {value.status_code}")
        elif isinstance(tx._failure, Aborted):  # The response may claim a success.
            error = copy(tx._failure)
            error.message += f"; the view caught this and responded with status {value.status_code}; {USE_ABORT}"
            raise error.with_traceback(tx._failure.__traceback__)
        return value

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        decorated = super().__call__(function)
        # A view is exempt from ATOMIC_REQUESTS in the databases of its block.
        exempt = getattr(function, "_non_atomic_requests", ())
        vars(decorated)["_non_atomic_requests"] = {*exempt, *self._databases.values()}
        return decorated


class _Stack(Stack[str]):
    _block = _Block


_stack = _Stack(_Adapter)

#: The value of each participant's keyword is the alias of its database in DATABASES.
atomic, join = _stack.transaction, _stack.join
