"""Tests of decree.fastapi, and of a block in an application's own dependency."""

import asyncio
import inspect
import json
import threading
import unittest
import warnings
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace
from typing import Annotated, Any
from unittest import mock

import bridge
import databases
import fastapi
import sqlalchemy as sa
import sqlmodel
import stacks
from anyio import to_thread
from databases import PREPARED, URLS, ids
from fastapi import BackgroundTasks, Depends, HTTPException
from fastapi.responses import JSONResponse, StreamingResponse
from servers import pgbouncer
from sqlalchemy.ext.asyncio import AsyncEngine
from sqlmodel.ext.asyncio.session import AsyncSession

import decree

setUpModule = databases.set_up_module
ENDS_LATE = tuple(map(int, fastapi.__version__.split(".")[:2])) >= (0, 118)


class Item(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    note: str


def create(session, id):
    session.add(item := Item(id=id, note="note"))
    session.commit()
    session.refresh(item)
    return item


def place_order(r):
    create(r.billing, r.id)
    return create(r.orders, r.id)


def place_declined_order(r):
    r.tx.add("flaky", {})
    return place_order(r)


def notes(id):
    """Returns the committed notes in orders and billing."""
    found = []
    for engine in databases.engines.values():
        with engine.connect() as connection:
            found.append(connection.exec_driver_sql(stacks.SELECT % id).scalar())
    return found


BOTH, NEITHER = ["note", "note"], [None, None]


class Sync(bridge.InLoop, unittest.TestCase):
    kind, dependency, mode = stacks.SQLAlchemy, staticmethod(decree.fastapi.transaction), False

    def transaction(self, **options):
        return self.dependency(**{"committed_only": self.mode} | options)

    def setUp(self):
        self.connect(URLS)
        self.user = next(ids)
        databases.admin.execute(stacks.INSERT, (self.user, "ada"))

    def tearDown(self):
        self.assertEqual(databases.admin.execute(PREPARED).fetchall(), [])
        self.assertEqual([engine.pool.checkedout() for engine in self.engines.values()], [0, 0])

    def connect(self, urls):
        self.stack = self.kind(urls)
        self.addCleanup(self.stack.close)
        self.engines = self.stack.engines
        for engine in self.engines.values():
            engine.pool._max_overflow = 1
        self.sessions = {db: Annotated[Any, Depends(self.get_session(e))] for db, e in self.engines.items()}
        self.Orders, self.Billing = self.sessions.values()

    def get_session(self, engine):
        def get_session():
            with sqlmodel.Session(engine) as session:
                yield session

        return get_session

    def own_dependency(self):
        def own(orders: self.Orders, billing: self.Billing):
            wrap = decree.sqlalchemy.flush_on_commit
            with decree.sqlalchemy.transaction(orders=wrap(orders), billing=wrap(billing)) as tx:
                yield tx

        return own

    def handler(self, function):
        return function

    def serve(self, work, before=lambda r: None, dependency=None, first=False, **options):
        """Makes an application that reads the user, calls before, begins the block, and calls work."""
        self.atomic = dependency or self.transaction(**self.sessions, **options)
        self.app = fastapi.FastAPI(exception_handlers={decree.Aborted: lambda *_: JSONResponse("aborted", 402)})

        @self.handler
        def authenticate(orders: self.Orders, billing: self.Billing):
            orders, billing = (getattr(session, "sync_session", session) for session in (orders, billing))
            before(r := SimpleNamespace(orders=orders, billing=billing, user=orders.get(Item, self.user)))
            return r

        @self.app.post("/{id}", status_code=201, response_model=Item, dependencies=[Depends(self.atomic)] * first)
        @self.handler
        def endpoint(
            id: int,
            tasks: BackgroundTasks,
            r: Annotated[Any, Depends(authenticate)],
            tx: Annotated[Any, Depends(self.atomic)],
        ):
            r.id, r.tasks, r.tx = id, tasks, bridge.Sync(tx)
            return work(r)

    async def request(self, id):
        """Returns the response, with the rows that were visible when it was sent."""
        response = SimpleNamespace(id=id, error=None)

        async def send(message):
            if message["type"] == "http.response.start":
                response.status, response.notes = message["status"], notes(id)
            else:
                response.body = message["body"]

        scope = {"type": "http", "method": "POST", "path": f"/{id}", "query_string": b"", "headers": []}
        try:
            await self.app(scope, asyncio.Event().wait, send)
        except Exception as error:
            response.error = error
        return response

    def post(self, status, written, count=1):
        for response in bridge.wait(asyncio.gather(*[self.request(next(ids)) for _ in range(count)])):
            self.assertEqual((response.status, response.notes), (status, written), repr(response.error))
        return response

    def test_commits_before_the_response_and_the_background_tasks(self):
        later = next(ids)

        def work(r):
            self.assertEqual((sa.inspect(r.user).persistent, vars(r.user)["note"]), (True, "ada"))
            if not self.stack.asynchronous:
                self.assertEqual(decree.current().txid, r.tx.txid)
            r.user.note = "customer"
            r.tasks.add_task(self.handler(lambda: (create(r.orders, later), r.orders.close())))
            return place_order(r)

        self.serve(work)
        response = self.post(201, BOTH)
        self.assertEqual(json.loads(response.body), {"id": response.id, "note": "note"})
        self.assertEqual((notes(self.user)[0], notes(later)[0]), ("customer", "note"))

    def test_a_failure_undoes_the_commits_of_helpers(self):
        def duplicate(r):
            try:
                r.billing.expunge_all()
                create(r.billing, r.id)
            except sa.exc.IntegrityError as error:
                r.billing.rollback()
                raise HTTPException(409) from error

        def carry_on(r):
            r.orders.rollback()
            with suppress(decree.Refused):
                create(r.orders, r.id)

        for name, status, end in (
            ("no vote", 402, lambda r: r.tx.add("flaky", {})),
            ("HTTPException", 409, duplicate),
            ("invalid response", 500, lambda r: "not an item"),
            ("silent rollback", 500, lambda r: r.billing.rollback()),
            ("commit after a rollback", 500, carry_on),
            ("tx.abort", 400, lambda r: r.billing.rollback() or r.tx.abort() or JSONResponse("", 400)),
        ):
            with self.subTest(name):
                self.serve(lambda r, end=end: (place_order(r) and end(r)) or Item(id=r.id, note="note"))
                self.assertEqual(notes(self.post(status, NEITHER).id), NEITHER)

    def test_changes_before_the_block_share_its_outcome(self):
        update = sa.text(f"UPDATE item SET note = 'sql' WHERE id = {self.user}")
        for note, before in {
            "unflushed": lambda r: setattr(r.user, "note", "unflushed"),
            "flushed": lambda r: (setattr(r.user, "note", "flushed"), r.orders.flush()),
            "sql": lambda r: r.orders.connection().execute(update),
        }.items():
            with self.subTest(note), warnings.catch_warnings():
                warnings.filterwarnings("ignore", ".*out of order")
                self.serve(place_declined_order, before)
                self.post(402, NEITHER)
                self.assertNotEqual(notes(self.user)[0], note)
                self.serve(place_order, before)
                self.post(201, BOTH)
                self.assertEqual(notes(self.user)[0], note)

    def test_a_block_does_not_start_again_without_the_earlier_changes(self):
        client = self.enterContext(self.stack.Client())
        self.serve(place_order, client=client)
        while not (client._templates and client._preferred.idle):  # With both, a block does not wait for :begin.
            self.post(201, BOTH)
        for template in client._templates.values():
            template.branches[0]["begin"] = ["SELECT outdated"]
        self.serve(place_order, lambda r: setattr(r.user, "note", "seen"), client=client)
        self.post(500, NEITHER)
        self.post(201, BOTH)

    def test_keeps_a_tenant_that_was_set_before_the_block(self):
        def work(r):
            self.assertEqual(r.orders.scalar(sa.text("SELECT current_setting('app.tenant')")), "acme")
            return place_order(r)

        self.serve(work, lambda r: r.orders.scalar(sa.text("SELECT set_config('app.tenant', 'acme', true)")))
        with self.assertWarnsRegex(RuntimeWarning, "out of order"):
            self.post(201, BOTH)

    def test_refuses_an_earlier_write_that_cannot_join_the_branch(self):
        def write(r):
            r.billing.add(Item(id=self.user, note="note"))
            r.billing.flush()

        options = {} if URLS["billing"].startswith("mysql") else {"isolation": "repeatable read"}
        self.serve(place_order, lambda r: r.billing.get(Item, self.user), **options)
        self.post(201, BOTH)
        self.serve(place_order, write, **options)
        self.assertRegex(str(self.post(500, NEITHER).error), "list decree's dependency before")
        self.serve(place_order, write, first=True, **options)
        self.post(201, BOTH)

    def test_the_isolation_level_covers_the_user(self):
        def work(r):
            r.user.note += "+request"
            return place_order(r)

        update = f"UPDATE item SET note = 'concurrent' WHERE id = {self.user}"
        self.serve(work, lambda _: databases.admin.execute(update), isolation="repeatable read")
        self.post(201, BOTH)
        self.assertEqual(notes(self.user)[0], "concurrent+request")
        self.engines["orders"].update_execution_options(isolation_level="REPEATABLE READ")
        self.serve(work, lambda _: databases.admin.execute(update))
        with self.assertWarnsRegex(RuntimeWarning, "out of order"):
            self.assertIn("could not serialize", str(self.post(500, NEITHER).error))

    def test_one_session_can_have_both_engines(self):
        def work(r):
            r.orders.connection({"bind": self.engines["billing"]}).exec_driver_sql(stacks.INSERT % (r.id, "'note'"))
            return create(r.orders, r.id)

        billing = self.Orders, self.engines["billing"]
        self.serve(work, dependency=self.transaction(orders=self.Orders, billing=billing))
        self.post(201, BOTH)

    def test_serves_more_requests_than_connections_behind_a_pooler(self):
        self.connect(URLS | self.enterContext(pgbouncer({db: u for db, u in URLS.items() if u.startswith("postgres")})))
        self.serve(place_order)
        self.post(201, BOTH, count=10)

    def test_serves_more_requests_than_threads(self):
        to_thread.current_default_thread_limiter().total_tokens = 1
        self.serve(place_order, first=True)
        self.post(201, BOTH, count=10)

    def test_a_request_that_is_cancelled_while_the_block_begins_leaves_nothing_open(self):
        loop, cancelled = asyncio.get_running_loop(), threading.Event()

        def cancel(_):
            loop.call_soon_threadsafe(lambda: (task.cancel(), cancelled.set()))
            if not self.stack.asynchronous:
                cancelled.wait()

        sa.event.listen(self.engines["billing"], "begin", cancel)
        self.serve(self.fail)
        task = loop.create_task(self.request(next(ids)))
        bridge.wait(asyncio.wait([task]))
        self.assertTrue(task.cancelled())

    def test_overrides_apply_to_the_sessions_and_to_the_dependency(self):
        async def in_begin(session: Annotated[Any, Depends(self.get_session(self.stack.others["orders"]))]):
            with getattr(session, "sync_session", session).begin():
                yield session

        self.serve(place_declined_order)
        self.app.dependency_overrides[self.Orders.__metadata__[0].dependency] = in_begin
        self.post(402, NEITHER)
        self.serve(lambda r: place_order(r) and "not an item")
        self.app.dependency_overrides[self.atomic] = lambda: None
        self.post(500, BOTH)

    def test_a_dependency_with_begin_commits_what_follows_the_block(self):
        async def in_begin(session: Annotated[Any, Depends(self.get_session(self.stack.others["orders"]))]):
            async with AsyncExitStack() as stack:
                begin = session.begin()
                await stack.enter_async_context(begin) if self.stack.asynchronous else stack.enter_context(begin)
                yield session
                session.add(Item(id=late, note="late"))

        late = next(ids)
        self.serve(place_order, dependency=self.dependency(**self.sessions))
        self.app.dependency_overrides[self.Orders.__metadata__[0].dependency] = in_begin
        self.assertIsNone(self.post(201, BOTH).error)
        self.assertEqual(notes(late), ["late", None])

    def test_rejects_a_fastapi_that_cannot_end_a_dependency_before_the_response(self):
        with mock.patch("fastapi.__version__", "0.119.1"):
            self.assertRaisesRegex(decree.Refused, "upgrade to 0.121", self.transaction, **self.sessions)

    def test_rejects_a_declaration_that_could_name_another_session(self):
        get_session = self.get_session(None)
        self.assertRaises(TypeError, self.transaction, orders=get_session)
        self.assertRaises(decree.Refused, self.transaction, orders=Depends(get_session, use_cache=False))

    def test_rejects_an_endpoint_that_would_run_after_the_block(self):
        def endpoint():
            yield self.fail()

        self.app = fastapi.FastAPI(dependencies=[Depends(self.transaction(**self.sessions))])
        self.app.post("/{id}")(endpoint)
        self.assertRegex(str(self.post(500, NEITHER).error), "the endpoint is a generator")
        self.assertRaisesRegex(TypeError, r"\.run\(", self.transaction, **self.sessions, attempts=3)

    def test_refuses_the_write_of_a_second_session_but_not_that_of_a_background_task(self):
        def work(r, write):
            with suppress(decree.Refused), sqlmodel.Session(self.engines["orders"]) as other:
                create(other, next(ids)) if write else other.get(Item, self.user)
            r.tasks.add_task(self.handler(lambda: (create(r.orders, next(ids)), r.orders.close())))
            return place_order(r)

        self.serve(lambda r: work(r, write=False))
        self.assertIsNone(self.post(201, BOTH).error)
        self.serve(lambda r: work(r, write=True))
        self.assertRegex(str(self.post(500, NEITHER).error), "another connection")

    def test_a_block_in_an_own_dependency_refuses_the_write_of_a_second_session(self):
        def work(r):
            with sqlmodel.Session(self.engines["orders"]) as other:
                return create(other, r.id)

        self.serve(work, dependency=self.own_dependency(), first=True)
        self.assertRegex(str(self.post(500, NEITHER).error), "another connection")

    def test_a_block_in_an_own_dependency_ends_before_the_response(self):
        def with_a_failing_hook(r):
            r.tx.on_commit(lambda: 1 / 0)
            return place_order(r)

        with self.assertNoLogs("decree"):
            self.serve(place_order, dependency=self.own_dependency(), first=True)
            self.post(201, BOTH)
            self.serve(place_declined_order, dependency=self.own_dependency(), first=True)
            self.post(402, NEITHER)
        self.serve(with_a_failing_hook, dependency=self.own_dependency(), first=True)
        self.assertIsInstance(self.post(201 if ENDS_LATE else 500, BOTH).error, ZeroDivisionError)

    @unittest.skipUnless(ENDS_LATE, "this FastAPI ends dependencies before the response")
    def test_a_block_in_an_own_dependency_keeps_an_error_response(self):
        def work(r):
            place_order(r)
            self.assertRaises(decree.Aborted, r.tx.prepare, "flaky", {})
            return JSONResponse("try another card", 400)

        self.serve(work, dependency=self.own_dependency(), first=True)
        self.assertEqual(notes(self.post(400, NEITHER).id), NEITHER)

    @unittest.skipUnless(ENDS_LATE, "this FastAPI ends dependencies before the background tasks")
    def test_a_block_in_an_own_dependency_is_refused_before_a_background_task_or_a_stream(self):
        ran = []
        for later in (lambda r: r.tasks.add_task(ran.append, 1), lambda _: StreamingResponse(map(ran.append, [1]))):
            self.serve(
                lambda r, later=later: place_order(r) and (later(r) or Item(id=r.id, note="note")),
                dependency=self.own_dependency(),
                first=True,
            )
            response = self.post(500, NEITHER)
            self.assertRegex(str(response.error), 'scope="function"')
            self.assertEqual((ran, notes(response.id)), ([], NEITHER))


class Async(Sync):
    kind, dependency = stacks.AsyncSQLAlchemy, staticmethod(decree.fastapi.async_transaction)

    def get_session(self, engine):
        async def get_session():
            async with AsyncSession(AsyncEngine(engine)) as session:
                yield session

        return get_session

    def own_dependency(self):
        async def own(orders: self.Orders, billing: self.Billing):
            wrap = decree.sqlalchemy.flush_on_commit
            async with decree.sqlalchemy.async_transaction(orders=wrap(orders), billing=wrap(billing)) as tx:
                yield tx

        return own

    def handler(self, function):
        async def handler(**arguments):
            return await bridge.spawn(lambda: function(**arguments))

        handler.__signature__ = inspect.signature(function)
        return handler
