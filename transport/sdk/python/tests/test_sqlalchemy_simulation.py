"""Runs blocks as an application's own tests do: in decree.sqlalchemy.simulate, on SQLite, and with no cluster."""

import asyncio
import os
import tempfile
import unittest
from contextlib import suppress
from typing import Annotated, Any
from unittest import mock

import bridge
import fastapi
import flask
import flask_sqlalchemy
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as aio

import decree

NAMES = "orders", "billing"


class Item(orm.declarative_base()):
    __tablename__ = "simulated_item"
    id = sa.Column(sa.Integer, primary_key=True, autoincrement=False)
    parent = sa.Column(sa.ForeignKey(id, deferrable=True, initially="DEFERRED"))


def decline(_):
    raise decree.Aborted("declined")


class InFiles(unittest.TestCase):
    block = staticmethod(decree.sqlalchemy.transaction)
    dependency = staticmethod(decree.fastapi.transaction)
    shared = None

    def setUp(self):
        self.enterContext(mock.patch.dict(os.environ, DECREE_ENDPOINTS=""))
        self.simulation = self.enterContext(decree.sqlalchemy.simulate(payments=lambda cents: cents + 1, bank=decline))
        self.binds = {name: self.engine() for name in NAMES}
        for engine in self.binds.values():
            self.addCleanup(engine.dispose)
            sa.event.listen(engine, "connect", lambda raw, _: raw.cursor().execute("PRAGMA foreign_keys = ON"))
            Item.metadata.create_all(engine)

    def file(self):
        return os.path.join(self.enterContext(tempfile.TemporaryDirectory()), "test.db")

    def engine(self):
        return sa.create_engine(f"sqlite:///{self.file()}")

    def session(self, bind):
        """Returns a session for the block, and the Session with which the test uses it."""
        return (self.enterContext(orm.Session(bind)),) * 2

    def open_sessions(self):
        handles, self.sessions = zip(*map(self.session, self.binds.values()), strict=True)
        return dict(zip(NAMES, handles, strict=True))

    def write(self, id):
        for session in self.sessions:
            with session.begin_nested():
                session.add(Item(id=id))

    def rows(self):
        found = []
        for bind in self.binds.values():
            with orm.Session(bind) as session:
                found.append(session.scalars(sa.select(Item.id)).all())
        return found

    def call(self, app, path):
        return asyncio.run(request(app, path))

    def test_a_block_commits_and_records_its_other_branches(self):
        seen = []
        with self.block(**self.open_sessions()) as tx:
            self.write(1)
            tx.add("events", {"cents": tx.prepare("payments", 5)})
            tx.on_commit(lambda: seen.append(self.rows()))
        self.assertEqual(seen, [[[1], [1]]])
        self.assertEqual(self.simulation.committed, [("payments", 5), ("events", {"cents": 6})])

    def test_a_failure_undoes_only_the_block(self):
        block = self.block(**self.open_sessions())
        block.run(lambda _: self.write(1))
        for error, message, end in (
            (ZeroDivisionError, "", lambda _: 1 / 0),
            (decree.Aborted, "", lambda tx: tx.add("bank", {})),
            (decree.Aborted, "", lambda tx: tx.abort()),
            (decree.Refused, "flush_on_commit", lambda _: self.sessions[0].commit()),
            (decree.Refused, "nested block", lambda _: block.run(self.fail)),
            (decree.Refused, r"decree\.simulate\(courier=", lambda tx: tx.prepare("courier", {})),
        ):
            with self.subTest(message or error):
                self.assertRaisesRegex(error, message, block.run, lambda tx, end=end: self.write(2) or end(tx))
                self.assertEqual((self.rows(), self.simulation.committed), ([[1], [1]], []))

    def test_a_key_is_replayed(self):
        block = self.block(**self.open_sessions())
        results = [block.run(lambda _: self.write(1) or 7, key="order") for _ in range(2)]
        self.assertEqual([(result.value, result.replayed) for result in results], [(7, False), (7, True)])

    def test_the_test_can_use_the_session_first_and_give_it_to_both_participants(self):
        orders = self.open_sessions()["orders"]
        self.assertIsNone(self.sessions[0].get(Item, 1))
        self.block(orders=orders, billing=orders).run(lambda _: self.sessions[0].add(Item(id=1)))
        self.assertEqual(self.rows(), [[1], []])

    def test_a_failed_commit_raises_its_error(self):
        with self.assertRaises(sa.exc.IntegrityError), self.block(**self.open_sessions()):
            self.sessions[0].add(Item(id=1, parent=9))
        self.assertEqual(self.rows(), [[], []])

    def test_only_blocks_inside_simulate_are_simulated(self):
        self.simulation.__exit__()
        self.assertRaisesRegex(ValueError, "DECREE_ENDPOINTS", self.block().run, self.fail)

    def app(self, **options):
        def declare(name):
            async def get_session():
                if self.shared:
                    yield self.shared[name]
                    return
                handle, session = self.session(self.binds[name])
                yield handle
                await bridge.spawn(session.close)

            return Annotated[Any, fastapi.Depends(get_session)]

        Orders, Billing = map(declare, NAMES)
        app, atomic = fastapi.FastAPI(), self.dependency(orders=Orders, billing=Billing, **options)

        async def authenticate(orders: Orders):
            await bridge.spawn(getattr(orders, "sync_session", orders).get, Item, 0)

        @app.post("/{id}/{status}", dependencies=[fastapi.Depends(authenticate), fastapi.Depends(atomic)])
        async def endpoint(id: int, status: int, orders: Orders, billing: Billing):
            for handle in (orders, billing):
                session = getattr(handle, "sync_session", handle)
                session.add(Item(id=id))
                await bridge.spawn(session.flush if status == 402 else session.commit)
            if status == 409:
                raise fastapi.HTTPException(status)
            return fastapi.Response(status_code=status)

        return app

    def test_the_fastapi_dependency_works_in_both_modes(self):
        for first, committed_only in ((1, True), (4, False)):
            app = self.app(committed_only=committed_only)
            for id, status in enumerate((201, 402, 409), first):
                self.assertEqual(self.call(app, f"/{id}/{status}"), status)
        self.assertEqual(self.rows(), [[1, 4, 5]] * 2)

    def test_the_test_can_share_its_sessions_with_the_requests(self):
        self.shared = self.open_sessions()
        app = self.app(committed_only=True)
        for id, status in enumerate((402, 201, 409, 201), 1):
            self.assertEqual(self.call(app, f"/{id}/{status}"), status)
            self.assertEqual(self.sessions[0].query(Item).filter_by(id=id).count(), status == 201)

    def test_two_sessions_that_would_block_each_other_are_refused(self):
        self.binds["billing"] = self.binds["orders"]
        self.assertRaisesRegex(
            decree.Refused, "share a test database", self.call, self.app(committed_only=True), "/1/201"
        )


async def request(app, path):
    sent = []

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": []}
    await app(scope, asyncio.Event().wait, send)
    return sent[0]["status"]


class InMemory(InFiles):
    def engine(self):
        return sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})


class InTestTransaction(InFiles):
    """Follows SQLAlchemy's recipe, in which each test runs in a transaction that is rolled back."""

    def setUp(self):
        super().setUp()
        engines = self.binds
        self.addCleanup(lambda: self.assertEqual(self.rows(), [[], []]))
        self.addCleanup(setattr, self, "binds", engines)
        self.binds = {name: self.enterContext(engine.connect()) for name, engine in engines.items()}
        for connection in self.binds.values():
            connection.begin()

    test_a_failed_commit_raises_its_error = None  # The test's transaction never checks deferred constraints.


class Async(bridge.InLoop, InFiles):
    dependency = staticmethod(decree.fastapi.async_transaction)

    def engine(self):
        return aio.create_async_engine(f"sqlite+aiosqlite:///{self.file()}").sync_engine

    def session(self, bind):
        handle = aio.AsyncSession(aio.AsyncEngine(bind))
        return handle, self.enterContext(handle.sync_session)

    def block(self, **options):
        return bridge.Block(decree.sqlalchemy.async_transaction(**options))

    def call(self, app, path):
        return bridge.wait(request(app, path))


class Postgres(unittest.TestCase):
    def test_a_caught_error_fails_the_block_as_it_does_in_production(self):
        url = os.environ["ORDERS_URL"].replace("postgres:", "postgresql+psycopg:")
        session = self.enterContext(orm.Session(sa.create_engine(url, poolclass=sa.NullPool)))
        self.enterContext(decree.sqlalchemy.simulate())
        block = decree.sqlalchemy.transaction(orders=session)
        with self.assertRaisesRegex(sa.exc.DBAPIError, "aborted"), block, suppress(sa.exc.DataError):
            session.execute(sa.text("SELECT 1/0"))


class Flask(unittest.TestCase):
    def test_a_view_commits_or_aborts_in_both_binds(self):
        app = flask.Flask(__name__)
        app.config.update(SQLALCHEMY_DATABASE_URI="sqlite://", SQLALCHEMY_BINDS={"billing": "sqlite://"})
        db = flask_sqlalchemy.SQLAlchemy(app)

        class Order(db.Model):
            id = db.Column(db.Integer, primary_key=True)

        class Invoice(db.Model):
            __bind_key__ = "billing"
            id = db.Column(db.Integer, primary_key=True)

        @app.post("/<int:id>/<int:status>")
        def checkout(id, status):
            orders = decree.sqlalchemy.flush_on_commit(db.session)
            with decree.sqlalchemy.transaction(orders=orders, billing=(db.session, db.engines["billing"])):
                db.session.add_all([Order(id=id), Invoice(id=id)])
                db.session.commit()
                return ("", 201) if status == 201 else flask.abort(status)

        with app.app_context(), decree.sqlalchemy.simulate(), self.assertNoLogs("decree"):
            for engine in db.engines.values():
                self.addCleanup(engine.dispose)
            db.create_all()
            for id, status in enumerate((201, 409), 1):
                self.assertEqual(app.test_client().post(f"/{id}/{status}").status_code, status)
                self.assertEqual([[row.id for row in model.query] for model in (Order, Invoice)], [[1], [1]])
