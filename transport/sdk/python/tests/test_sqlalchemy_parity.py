"""Runs programs in session.begin() and in a block, and compares the rows, the events and the exceptions."""

import itertools
import os
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from unittest import mock

import bridge
import databases
import psycopg
import sqlalchemy as sa
import sqlalchemy_continuum as continuum
from servers import pgbouncer
from sqlalchemy import event, orm
from sqlalchemy.ext import asyncio as aio

import decree
from decree.adapter import Adapter, Stack, driver_for

SESSION_EVENTS = [
    *("after_transaction_create", "after_begin", "before_flush", "after_flush", "after_flush_postexec"),
    *("before_commit", "after_commit", "after_rollback", "after_soft_rollback", "after_transaction_end"),
    *("pending_to_persistent", "pending_to_transient", "persistent_to_transient", "deleted_to_detached"),
]
ENGINE_EVENTS = [
    *("checkout", "engine_connect", "begin", "before_cursor_execute", "handle_error"),
    *("savepoint", "release_savepoint", "rollback_savepoint", "commit", "rollback", "reset", "checkin"),
]
POLICY = """
    ALTER TABLE article ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY tenant ON article USING (tenant = current_setting('app.tenant'))"""
SET_TENANT = "SELECT set_config('app.tenant', 'acme', true)"
# Both participants are on PostgreSQL, so that both can be behind a pooler.
URLS = {db: f"{databases.URLS['orders'].rpartition('/')[0]}/sqlalchemy_{db}" for db in databases.URLS}


def setUpModule():
    global Article
    resources = ExitStack()
    unittest.addModuleCleanup(resources.close)
    resources.enter_context(warnings.catch_warnings())
    warnings.filterwarnings("ignore", "nested transaction already")  # SQLAlchemy gives this without a block too.
    continuum.make_versioned(user_cls=None)
    resources.callback(continuum.remove_versioning)

    class Article(orm.declarative_base()):
        __tablename__, __versioned__ = "article", {}
        id = sa.Column(sa.Integer, primary_key=True, autoincrement=False)
        title = sa.Column(sa.Text)
        tenant = sa.Column(sa.Text, default="acme")

    orm.configure_mappers()
    admin = resources.enter_context(psycopg.connect(databases.URLS["orders"], autocommit=True))
    for db, url in URLS.items():
        admin.execute(f"DROP DATABASE IF EXISTS sqlalchemy_{db}")
        admin.execute(f"CREATE DATABASE sqlalchemy_{db}")
        with sa.create_engine(with_driver(url, "psycopg"), poolclass=sa.NullPool).begin() as connection:
            Article.metadata.create_all(connection)
            connection.exec_driver_sql(POLICY)
    resources.enter_context(mock.patch.dict(databases.URLS, URLS))
    resources.enter_context(mock.patch.dict(os.environ, {f"{db.upper()}_URL": url for db, url in URLS.items()}))
    databases.set_up_module()


def with_driver(url, driver):
    return url.replace("postgres:", f"postgresql+{driver}:")


def fail(*_):
    raise ValueError("the application failed")


def insert(session, id):
    session.add(article := Article(id=id, title="first"))
    session.info.setdefault("articles", []).append(article)  # The events skip objects that were collected.
    return article


def update(session, id):
    article = insert(session, id)
    session.flush()
    article.title = "second"


def delete(session, id):
    article = insert(session, id)
    session.flush()
    session.delete(article)


def raise_after_a_flush(session, id):
    update(session, id)
    fail()


def violate_the_policy_at_the_commit(session, id):
    insert(session, id).tenant = "other"


def violate_the_policy_in_a_flush(session, id):
    violate_the_policy_at_the_commit(session, id)
    session.flush()


def use_savepoints(session, id):
    with session.begin_nested():
        article = insert(session, id)
    with suppress(ValueError), session.begin_nested():
        article.title = "undone"
        session.flush()
        fail()


def leave_a_savepoint_open(session, id):
    session.begin_nested()
    insert(session, id)


def raise_in_an_open_savepoint(session, id):
    session.begin_nested()
    raise_after_a_flush(session, id)


def write_before_commit(session, id):
    event.listen(session, "before_commit", lambda _: insert(session, id))


def raise_before_commit(session, id):
    update(session, id)
    event.listen(session, "before_commit", fail)


def raise_after_commit(session, id):
    insert(session, id)
    event.listen(session, "after_commit", fail)


PROGRAMS = [
    *(insert, update, delete, raise_after_a_flush, violate_the_policy_at_the_commit, violate_the_policy_in_a_flush),
    *(use_savepoints, leave_a_savepoint_open, raise_in_an_open_savepoint),
    *(write_before_commit, raise_before_commit, raise_after_commit),
]


def read_after_a_write(session, id):
    update(session, id)
    session.execute(sa.update(Article).where(Article.id == id).values(title="third"))
    session.info["read"] = session.scalar(sa.select(Article.title).where(Article.id == id))


def use_the_recipe(session, clause):
    """Reports whether SQLAlchemy's recipe for routing sends the statement to the primary."""
    return session._flushing or isinstance(clause, sa.Update | sa.Delete)


def stay_after_a_write(session, clause):
    session.info["wrote"] = session.info.get("wrote") or use_the_recipe(session, clause)
    return session.info["wrote"]


def route(session, policy, primary, replica):
    session.get_bind = lambda mapper=None, clause=None, bind=None, **_: (
        bind or (primary if policy(session, clause) else replica)
    )


class Psycopg(unittest.TestCase):
    driver = "psycopg"
    create_engine, block = staticmethod(sa.create_engine), staticmethod(decree.sqlalchemy.transaction)

    def new_session(self):
        """Returns a session for the block, and the Session with which the test uses it."""
        return (orm.Session(),) * 2

    def concurrently(self, function, values):
        with ThreadPoolExecutor(6) as pool:
            return list(pool.map(function, values))

    def engines(self, urls=URLS, **options):
        engines = {db: self.create_engine(with_driver(url, self.driver), **options) for db, url in urls.items()}
        for engine in engines.values():
            engine.connect().close()
            self.addCleanup(engine.dispose)
        return engines

    @contextmanager
    def session(self, engine):
        handle, session = self.new_session()
        session.bind = engine
        event.listen(session, "after_begin", lambda _s, _t, connection: connection.exec_driver_sql(SET_TENANT))
        with session:
            yield handle, session

    def rows(self, id):
        with databases.admin.transaction():
            databases.admin.execute(SET_TENANT)
            queries = "title FROM article", "title, operation_type FROM article_version"
            return [databases.admin.execute(f"SELECT {query} WHERE id = {id}").fetchall() for query in queries]

    def observe(self, engines, program, in_block, seen):
        id, error = next(databases.ids), None
        with self.session(engines["orders"]) as (orders, session), self.session(engines["billing"]) as (billing, _):
            for name in SESSION_EVENTS:
                event.listen(session, name, lambda *_, name=name: seen.append(name))
            try:
                with self.block(orders=orders, billing=billing) if in_block else session.begin():
                    session.connection()  # A block takes its connections at the start.
                    program(session, id)
            except (ValueError, sa.exc.SQLAlchemyError) as raised:
                error = type(raised)
        return list(seen), error, self.rows(id)

    def test_a_block_has_the_events_rows_and_exceptions_of_session_begin(self):
        engines, seen, self.maxDiff = self.engines(), [], None
        for name in ENGINE_EVENTS:
            event.listen(engines["orders"], name, lambda *_, name=name, **_options: seen.append(name), named=True)
        for program in PROGRAMS:
            with self.subTest(program.__name__):
                seen.clear()
                native = self.observe(engines, program, False, seen)
                seen.clear()
                self.assertEqual(self.observe(engines, program, True, seen), native)
        self.assertEqual(self.observe(engines, insert, True, [])[2], [[("first",)], [("first", 0)]])
        self.assertEqual(continuum.versioning_manager.units_of_work, {})

    def test_a_routing_session_has_the_reads_rows_and_exceptions_of_session_begin(self):
        primary, replica = self.engines()["orders"], self.engines()["orders"]

        def observe(policy, program, in_block):
            id, error = next(databases.ids), None
            with self.session(primary) as (handle, session):
                route(session, policy, primary, replica)
                try:
                    with self.block(orders=handle) if in_block else session.begin():
                        program(session, id)
                except (ValueError, sa.exc.SQLAlchemyError) as raised:
                    error = type(raised)
            return session.info.get("read"), error, self.rows(id)

        # SQLAlchemy-Continuum writes on session.connection(), which the recipe would send to the replica.
        self.enterContext(mock.patch.dict(continuum.versioning_manager.options, versioning=False))
        for policy, read in ((use_the_recipe, None), (stay_after_a_write, "third")):
            self.assertEqual(observe(policy, read_after_a_write, True)[0], read)
            for program in (read_after_a_write, *PROGRAMS):
                with self.subTest(policy=policy.__name__, program=program.__name__), self.assertNoLogs("decree"):
                    self.assertEqual(observe(policy, program, True), observe(policy, program, False))

    def test_a_session_reads_from_the_primary_after_a_commit_that_was_put_off(self):
        primary, replica = self.engines()["orders"], self.engines()["orders"]
        query = sa.select(Article.title)
        # With the second policy, the other engine is not a replica, but another database.
        for policy, after_commit in ((use_the_recipe, primary), (lambda *_: False, replica)):
            with self.session(primary) as (handle, session):
                route(session, policy, primary, replica)
                with self.block(orders=decree.sqlalchemy.flush_on_commit((handle, primary))):
                    self.assertIs(session.execute(query).raw.connection.engine, replica)
                    session.commit()
                    self.assertIs(session.execute(query).raw.connection.engine, after_commit)
                self.assertIs(session.execute(query).raw.connection.engine, replica)

    def test_isolation_applies_although_listeners_run_queries(self):
        engines = self.engines()
        event.listen(engines["billing"], "begin", lambda connection: connection.exec_driver_sql("SELECT 1"))
        query = sa.text("SELECT current_setting('transaction_isolation'), current_setting('app.tenant')")
        for db, engine in engines.items():
            with self.session(engine) as (handle, session):
                with self.block(**{db: handle}, isolation="serializable"):
                    self.assertEqual(session.execute(query).one(), ("serializable", "acme"))
                self.assertEqual(session.execute(query).one(), ("read committed", "acme"))

    def test_a_saturated_pooler_changes_nothing(self):
        engines = self.engines(self.enterContext(pgbouncer(URLS)), pool_pre_ping=True)

        def run(job):
            id, (program, shared, options) = job
            with self.session(engines["orders"]) as (orders, session), self.session(engines["billing"]) as (billing, _):
                billing = (orders, engines["billing"]) if shared else billing
                with suppress(ValueError), self.block(orders=orders, billing=billing, **options):
                    program(session, id)

        expected = {program: self.observe(engines, program, False, [])[2] for program in (update, raise_after_a_flush)}
        variants = itertools.product(expected, (False, True), ({}, {"isolation": "repeatable read"}))
        jobs = [(next(databases.ids), variant) for variant in list(variants) * 2]
        self.concurrently(run, jobs)
        self.assertEqual([self.rows(id) for id, _ in jobs], [expected[program] for _, (program, *_) in jobs])


class OwnAdapter(unittest.TestCase):
    """It is in this module because it needs two participants on PostgreSQL."""

    def test_an_adapter_can_leave_the_drivers_own_transaction_after_a_commit(self):
        class Native(Adapter):
            check = guard = lambda _: None

            def open(self):
                self.stack, self.driver = ExitStack(), driver_for(self.database)
                self.stack.enter_context(self.database.transaction())

            def release(self, committed):
                self.stack.close()

            def close(self):
                self.database.close()

        connections = {db: self.enterContext(psycopg.connect(url)) for db, url in URLS.items()}
        with self.assertNoLogs("decree"):
            Stack(Native).transaction(**connections).run(lambda _: None)
        self.assertEqual([connection.closed for connection in connections.values()], [False, False])


@unittest.skipIf(os.environ.get("ORM_TEST_QUICK"), "another class covers this adapter")
class Psycopg2(Psycopg):
    driver = "psycopg2"


class Asyncpg(bridge.InLoop, Psycopg):
    driver, concurrently = "asyncpg", staticmethod(bridge.in_tasks)

    def create_engine(self, url, **options):
        return aio.create_async_engine(url, **options).sync_engine

    def block(self, **options):
        return bridge.Block(decree.sqlalchemy.async_transaction(**options))

    def new_session(self):
        session = aio.AsyncSession()
        return session, session.sync_session
