"""Tests of the blocks for SQLAlchemy's Session and AsyncSession."""

import itertools
import os
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path

import bridge
import databases
import sqlalchemy
import sqlalchemy.orm
import stacks
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from databases import TABLE, URLS, ids
from every_stack import EveryAsyncStack, EveryStack
from servers import cluster
from sqlalchemy.ext import asyncio as aio

import decree

setUpModule = databases.set_up_module


def dropped_by_alembic(engine, **options):
    with engine.connect() as connection:
        changes = compare_metadata(MigrationContext.configure(connection, opts=options), sqlalchemy.MetaData())
    return {change[1].name for change in changes if change[0] == "remove_table"}


class EverySession(EveryStack):
    def test_the_session_cannot_commit_or_start_over_inside_the_block(self):
        session = self.stack.sessions["billing"]
        for call in (session.commit, session.rollback, session.close):
            with self.subTest(call), self.assertRaises((decree.Refused, self.stack.error)), self.block():
                self.write()
                session.flush()
                call()
                self.stack.insert_now("billing", self.id, "note")
            self.assert_written(False)

    def test_a_failed_flush_raises_its_own_error(self):
        self.block().run(self.write)
        with self.assertRaises(sqlalchemy.exc.IntegrityError), self.block():
            self.stack.insert("billing", self.id, "duplicate")

    def test_a_rollback_listener_can_add_to_the_next_transaction(self):
        session = self.stack.sessions["orders"]
        for end in (lambda _: 1 / 0, lambda tx: tx.add("flaky", {})):
            id = next(ids)
            sqlalchemy.event.listen(
                session, "after_soft_rollback", lambda *_, id=id: self.stack.insert("orders", id, "failed"), once=True
            )
            self.assertRaises((ZeroDivisionError, decree.Aborted), self.block().run, end)
            session.commit()
            self.assertEqual(databases.admin.execute(stacks.SELECT % id).fetchall(), [("failed",)])

    def test_refuses_a_new_object_that_another_session_could_commit_after_an_abort(self):
        other = self.stack.sessions["billing"]
        with other.begin(), self.stack.block(orders=self.stack.handles["orders"]) as tx:
            self.assertRaises(decree.Refused, self.stack.insert, "billing", self.id, "note")
            tx.abort()
        self.assert_written(False)

    def test_savepoints_work(self):
        with self.block():
            for db, session in self.stack.sessions.items():
                with session.begin_nested():
                    self.stack.insert(db, self.id, "note")
                with suppress(self.stack.error), session.begin_nested():
                    self.stack.insert_now(db, self.id, "duplicate")
        self.assert_written(True)

    def test_writes_of_a_before_commit_listener_are_in_the_branch(self):
        sqlalchemy.event.listen(self.stack.sessions["orders"], "before_commit", self.write, once=True)
        with self.block():
            pass
        self.assert_written(True)

    def test_listeners_can_write_to_a_session_that_was_already_flushed(self):
        def audit(*_):
            self.stack.insert("orders", self.id, "note")

        for name in ("before_flush", "before_commit"):
            self.id = next(ids)
            sqlalchemy.event.listen(self.stack.sessions["billing"], name, audit, once=True)
            with self.block():
                self.stack.insert("billing", self.id, "note")
            self.assert_written(True)

    def test_connections_are_taken_by_name_and_hooks_run_in_keyword_order(self):
        seen = []
        for (db, session), name in itertools.product(self.stack.sessions.items(), ("after_begin", "after_commit")):
            self.stack.listeners.append((session, name, lambda *_, db=db: seen.append(db)))
            sqlalchemy.event.listen(*self.stack.listeners[-1])
        self.block().run(self.write)
        self.assertEqual(seen, ["billing", "orders", "orders", "billing"])

    def test_nothing_commits_after_a_caught_attempt_to_end_the_transaction(self):
        insert = f"INSERT INTO item VALUES ({self.id}, 'note')"
        for (db, session), end in itertools.product(self.stack.sessions.items(), ("commit", "rollback")):
            with self.assertRaises((decree.Refused, self.stack.error)), self.block():
                with suppress(decree.Refused):
                    getattr(session.connection() if end == "commit" else session, end)()
                for sql in (insert, insert, "COMMIT"):
                    self.assertRaises((decree.Refused, self.stack.error), self.stack.sql, db, sql)
            self.assert_written(False)

    def session(self, **options):
        """Returns a session of this stack's kind for the block, and the Session with which the test uses it."""
        if not self.stack.asynchronous:
            session = options.pop("sync_session_class", sqlalchemy.orm.Session)(**options)
            return session, self.enterContext(session)
        session = aio.AsyncSession(sync_session_class=options.pop("sync_session_class", None))
        session.sync_session.__init__(**options)
        return session, self.enterContext(session.sync_session)

    def routing_session(self):
        """Follows SQLAlchemy's recipe. The replica is the primary under another name, so it would accept writes."""
        primary, replica = self.stack.engines["orders"], self.stack.others["orders"]

        class RoutingSession(sqlalchemy.orm.Session):
            def get_bind(self, mapper=None, clause=None, **options):
                writes = self._flushing or isinstance(clause, sqlalchemy.Update | sqlalchemy.Delete)
                return options.get("bind") or (primary if writes else replica)

        return self.session(sync_session_class=RoutingSession)

    def test_a_scoped_session_is_resolved_for_each_attempt(self):
        engine, Item, scope = self.stack.engines["orders"], self.stack.models["orders"], [0]
        if self.stack.asynchronous:
            scoped = aio.async_scoped_session(aio.async_sessionmaker(aio.AsyncEngine(engine)), lambda: scope[0])
        else:
            scoped = sqlalchemy.orm.scoped_session(sqlalchemy.orm.sessionmaker(engine), lambda: scope[0])
        block = self.stack.block(orders=scoped)
        for scope[0] in (next(ids), next(ids)):
            block.run(lambda _: scoped.add(Item(id=scope[0], note="note")))
            self.assertEqual(self.stack.read_elsewhere("orders", scope[0]), "note")

    def test_one_session_commits_or_rolls_back_all_of_its_binds(self):
        models, engines, hooks = self.stack.models, self.stack.engines, []
        handle, session = self.session(binds={models[db]: engines[db] for db in URLS})
        sqlalchemy.event.listen(session, "after_commit", hooks.append)
        block = self.stack.block(**{db: (handle, engines[db]) for db in URLS})

        def work(tx):
            session.add_all([model(id=self.id, note="note") for model in models.values()])
            if not tried:
                session.flush()
                tx.add("flaky", {})

        tried = False
        self.assertRaises(decree.Aborted, block.run, work)
        self.assert_written(False)
        tried = True
        block.run(work)
        self.assert_written(True)
        self.assertEqual(hooks, [session])

    def test_a_session_with_several_binds_must_name_their_engines(self):
        handle, _ = self.session(binds={self.stack.models[db]: self.stack.engines[db] for db in URLS})
        with self.assertRaisesRegex(decree.Refused, r"orders=\(session, engine\)"):
            self.stack.block(orders=handle, billing=handle).run(self.fail)

    def test_a_bind_that_is_not_a_participant_can_be_read_but_not_written(self):
        models, engines = self.stack.models, self.stack.engines
        handle, session = self.session(binds={models[db]: engines[db] for db in URLS})
        block = self.stack.block(orders=(handle, engines["orders"]))
        with self.assertRaisesRegex(decree.Refused, "not part of the transaction"), block:
            self.assertIsNone(session.get(models["billing"], self.id))
            session.add_all([model(id=self.id, note="note") for model in models.values()])
        self.assert_written(False)

    def test_reads_go_to_the_replica_and_writes_to_the_branch(self):
        (handle, session), Item = self.routing_session(), self.stack.models["orders"]
        with self.stack.block(orders=handle):
            session.add(Item(id=self.id, note="note"))
            with session.begin_nested():
                self.assertIsNone(session.query(Item.note).filter_by(id=self.id).scalar())
        self.assertEqual(session.query(Item.note).filter_by(id=self.id).scalar(), "note")

    def test_a_write_that_is_routed_to_the_replica_does_not_commit_alone(self):
        handle, session = self.routing_session()
        insert = f"INSERT INTO item VALUES ({self.id}, 'note')"
        self.admin.execute(f"CREATE OR REPLACE FUNCTION sneak() RETURNS void LANGUAGE sql AS $$ {insert} $$")
        with self.assertRaises(decree.Refused), self.stack.block(orders=handle), suppress(decree.Refused):
            session.execute(sqlalchemy.text(insert))
        with self.assertRaisesRegex(self.stack.error, "read-only"), self.stack.block(orders=handle):
            session.execute(sqlalchemy.text("SELECT sneak()"))
        self.assert_written(False)

    def test_keeps_the_isolation_level_of_the_engine_and_the_work_of_a_begin_listener(self):
        def set_tenant(_session, _transaction, connection):
            connection.exec_driver_sql("SET LOCAL app.tenant = 'acme'")

        engine = self.stack.engines["orders"].execution_options(isolation_level="REPEATABLE READ")
        handle, session = self.session(bind=engine)
        query = sqlalchemy.text("SELECT current_setting('transaction_isolation'), current_setting('app.tenant', true)")
        with self.stack.block(orders=handle):
            self.assertEqual(session.execute(query).one()[0], "repeatable read")
        sqlalchemy.event.listen(session, "after_begin", set_tenant)
        with self.stack.block(orders=handle):
            self.assertEqual(session.execute(query).one(), ("repeatable read", "acme"))

    def test_the_write_of_a_begin_listener_is_in_the_branch(self):
        def audit(_session, _transaction, connection):
            connection.exec_driver_sql(f"INSERT INTO item VALUES ({self.id}, 'note')")

        for session in self.stack.sessions.values():
            self.stack.listeners.append((session, "after_begin", audit))
            sqlalchemy.event.listen(*self.stack.listeners[-1])
        self.assertRaises(decree.Aborted, self.block().run, lambda tx: tx.add("flaky", {}))
        self.assert_written(False)
        self.block(isolation="repeatable read").run(lambda _: None)
        self.assert_written(True)

    def test_flush_on_commit_lasts_only_for_the_block(self):
        handles = {db: decree.sqlalchemy.flush_on_commit(handle) for db, handle in self.stack.handles.items()}

        def helper():
            for db, session in self.stack.sessions.items():
                session.add(item := self.stack.models[db](id=self.id, note="note"))
                bridge.Sync(self.stack.handles[db]).commit()
                self.assertTrue(sqlalchemy.inspect(item).expired)

        with self.stack.block(**handles):
            helper()
            self.assert_written(False)
        self.assert_written(True)
        self.id = next(ids)
        with self.assertRaisesRegex(self.stack.error, "rolled back"), self.stack.block(**handles):
            helper()
            self.stack.sessions["orders"].rollback()
        self.assert_written(False)
        helper()
        self.assert_written(True)

    def test_refuses_autocommit_and_twophase(self):
        engine = self.stack.others["orders"]
        autocommit = self.session(bind=engine.execution_options(isolation_level="AUTOCOMMIT"))
        for handle, _ in (autocommit, self.session(bind=engine, twophase=True)):
            self.assertRaises(decree.Refused, self.stack.block(orders=handle).run, self.fail)


class AsyncWithAsyncpg(bridge.InLoop, EveryAsyncStack, EverySession, unittest.TestCase):
    kind = stacks.AsyncSQLAlchemy


@unittest.skipIf(os.environ.get("ORM_TEST_QUICK"), "other classes cover this adapter and this driver")
class AsyncWithPsycopg(bridge.InLoop, EveryAsyncStack, EverySession, unittest.TestCase):
    kind = stacks.AsyncSQLAlchemyPsycopg


class SQLAlchemy(EverySession, unittest.TestCase):
    def test_a_refusal_does_not_show_the_parameters_of_a_url(self):
        url = self.stack.engines["orders"].url.update_query_dict({"sslpassword": "secret"})
        other = self.enterContext(sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).connect())
        with self.assertRaises(decree.Refused) as caught, self.block():
            other.exec_driver_sql("DELETE FROM item")
        self.assertNotIn("secret", str(caught.exception))

    def test_works_with_psycopg2(self):
        self.stack = stacks.SQLAlchemy(self.urls, "psycopg2")
        self.addCleanup(self.stack.close)
        for test in (
            self.test_commits_with_prepared_and_added_branches,
            self.test_nothing_commits_after_a_stray_commit_or_rollback,
            self.test_a_conflict_at_prepare_is_retried,
            self.test_prepared_branches_are_discarded_if_decree_never_heard_of_them,
        ):
            self.id = next(ids)
            test()
            self.stack.end_request()

    def test_alembic_does_not_see_the_tables_in_their_own_schema(self):
        databases.admin.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public; " + TABLE)
        self.addCleanup(databases.apply)
        self.addCleanup(databases.admin.execute, "DROP SCHEMA decree CASCADE")
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "participants.yaml")
        file.write_text('orders: {driver: postgres, dsn: "env:ORDERS_URL", schema: decree, catalogue: {}}')
        with cluster(file), self.stack.block(orders=self.stack.handles["orders"]):
            self.stack.insert("orders", self.id, "note")
        self.assertEqual(dropped_by_alembic(self.stack.others["orders"]), {"item"})

    def test_the_filter_in_the_manual_hides_the_tables_from_alembic(self):
        page, names = (Path(__file__).resolve().parents[4] / "docs/build/sqlalchemy.md").read_text(), {}
        exec(page[page.index("def include_name") :].partition("\n\n")[0], names)
        for engine in self.stack.others.values():
            self.assertIn("decree_branch", dropped_by_alembic(engine))
            self.assertEqual(dropped_by_alembic(engine, include_name=names["include_name"]), {"item"})
