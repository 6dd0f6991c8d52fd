"""Takes private names away from the frameworks, and checks that a block notices before anything commits."""

import asyncio
import importlib.machinery
import importlib.util
import inspect
import re
import sys
import unittest
from contextlib import ExitStack, contextmanager
from typing import Annotated, Any
from unittest import mock

import bridge
import databases
import fastapi
import sqlalchemy as sa
import stacks
from databases import PREPARED, URLS, ids
from sqlalchemy import orm

import decree

setUpModule = databases.set_up_module
ORDERS = {"orders": URLS["orders"]}


def hidden(kind, name):
    """Hides an attribute of a class and its instances from decree, as if the framework had renamed it.

    An assignment still succeeds, as it would after a rename.
    """
    original = inspect.getattr_static(kind, name, None)

    class Hidden:
        def __get__(self, instance, owner):
            if sys._getframe(1).f_globals["__name__"].startswith("decree"):
                raise AttributeError(name)
            if inspect.isdatadescriptor(original) or name not in getattr(instance, "__dict__", ()):
                return original.__get__(instance, owner) if hasattr(original, "__get__") else original
            return vars(instance)[name]

        def __set__(self, instance, value):
            if inspect.isdatadescriptor(original):
                original.__set__(instance, value)
            else:
                vars(instance)[name] = value

    return mock.patch.object(kind, name, Hidden(), create=True)


class Attributes(bridge.InLoop, unittest.TestCase):
    def check(self, stack, package, kind, names):
        for name in names.split():
            with self.subTest(name):
                message = rf"{package} \d.* does not have \w+\.{name},.* upgrade"
                with hidden(kind, name), self.assertRaisesRegex(decree.Refused, message):
                    stack.block(**stack.handles).run(self.fail)
                self.assertEqual(databases.admin.execute(PREPARED).fetchall(), [])
                stack.reconnect()
        id = next(ids)
        stack.block(**stack.handles).run(lambda _: stack.insert("orders", id, "note"))
        self.assertEqual(stack.read_elsewhere("orders", id), "note")

    def stack(self, kind):
        self.addCleanup((stack := kind(ORDERS)).close)
        return stack

    def test_sqlalchemy(self):
        stack = self.stack(stacks.SQLAlchemy)
        for kind, names in {
            orm.Session: "_flushing _is_clean _trans_context_manager _autoflush",
            orm.SessionTransaction: "_state _connections _prepare_impl _connection_for_bind",
            sa.Connection: "_has_events _is_autocommit_isolation _handle_dbapi_exception",
        }.items():
            self.check(stack, "SQLAlchemy", kind, names)

    def test_sqlalchemy_with_asyncpg(self):
        stack = self.stack(stacks.AsyncSQLAlchemy)
        with stack.engines["orders"].connect() as connection:
            wrapper = type(connection.connection.dbapi_connection)
        self.check(stack, "SQLAlchemy", wrapper, "_transaction" + " _started" * sa.__version__.startswith("2.0."))

    def test_psycopg(self):
        for kind in (stacks.Psycopg, stacks.AsyncPsycopg):
            stack = self.stack(kind)
            connection = next(iter(stack.handles.values()))
            names = "_num_transactions _autocommit _get_tx_start_command"
            self.check(stack, "psycopg", type(getattr(connection, "target", connection)), names)

    def test_asyncpg(self):
        stack = self.stack(stacks.Asyncpg)
        self.check(stack, "asyncpg", type(stack.handles["orders"]._con), "_top_xact _protocol _check_open")


@contextmanager
def renamed_fastapi(old):
    """Yields a copy of fastapi.routing, in which and in whose dependencies a name is different."""

    class Loader(importlib.machinery.SourceFileLoader):
        def get_code(self, name):
            return compile(re.sub(rf"\b{old}\b", f"{old}2", self.get_source(name)), self.path, "exec")

    with ExitStack() as patches:
        for name in ("fastapi.dependencies.utils", "fastapi.routing"):
            spec = importlib.util.spec_from_loader(name, Loader(name, sys.modules[name].__file__))
            patches.callback(sys.modules.__setitem__, name, sys.modules[name])
            sys.modules[name] = module = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(module)
        yield module


@unittest.skipUnless("scope" in inspect.signature(fastapi.Depends).parameters, "this FastAPI needs no help")
class FastAPIFrames(unittest.TestCase):
    def post(self, routing, dependency, **options):
        """Returns the statuses that a request sent, and its exception. Its transaction always aborts."""
        router, statuses = routing.APIRouter(), []

        @router.post("/", status_code=201)
        async def endpoint(_: Annotated[Any, fastapi.Depends(dependency, **options)]):
            pass

        async def send(message):
            statuses.extend([message["status"]] if "status" in message else [])

        scope = {"type": "http", "method": "POST", "path": "/", "query_string": b"", "headers": []}
        app = fastapi.middleware.asyncexitstack.AsyncExitStackMiddleware(router)
        with self.assertRaises(decree.Error) as caught:
            asyncio.run(app(scope, asyncio.Event().wait, send))
        return statuses, caught.exception

    def test_an_abort_never_gets_a_success(self):
        def blocking():
            with decree.sqlalchemy.transaction() as tx:
                tx.add("flaky", {})
                yield

        async def asynchronous():
            async with decree.sqlalchemy.async_transaction() as tx:
                await tx.add("flaky", {})
                yield

        needed = "response", "fastapi_function_astack"
        for name in (*needed, "response_awaited", "fastapi_inner_astack", "_solve_generator", "stack", "cm"):
            with self.subTest(name), renamed_fastapi(name) as routing:
                for dependency in (blocking, asynchronous):
                    statuses, error = self.post(routing, dependency)
                    self.assertEqual(
                        (statuses, type(error)), ([], decree.Refused if name in needed else decree.Aborted)
                    )
                    self.assertEqual(self.post(routing, dependency, scope="function")[0], [])
