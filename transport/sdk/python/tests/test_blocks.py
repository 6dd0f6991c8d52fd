"""Tests of the blocks against real databases, for the cases that are particular to Python.

The scenario suite covers what all languages share. DECREE_BIN names the decree binary. ORDERS_URL
(PostgreSQL) and BILLING_URL (PostgreSQL or MySQL) name two scratch databases, which the tests modify.
"""

import itertools
import json
import os
import tempfile
import threading
import unittest
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest import mock

import psycopg
import sqlalchemy
import sqlalchemy.orm
import stacks
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from block_rules import Rules, requests
from decree_fixture import throwaway_decree

import decree

URLS = {"orders": os.environ["ORDERS_URL"], "billing": os.environ["BILLING_URL"]}
TABLE = "CREATE TABLE IF NOT EXISTS item (id bigint PRIMARY KEY, note varchar(200) NOT NULL)"
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
ids = itertools.count(1)


def setUpModule():
    global admin, apply
    resources = ExitStack()
    unittest.addModuleCleanup(resources.close)
    admin = resources.enter_context(psycopg.connect(URLS["orders"], autocommit=True))
    setup = stacks.SQLAlchemy(URLS)
    for engine in setup.others.values():
        with engine.begin() as connection:
            connection.exec_driver_sql(TABLE)
            connection.exec_driver_sql("DELETE FROM item")
    resources.callback(setup.close)
    EveryStack.engines = setup.others
    participants = {"flaky": {"driver": "sim", "prepare_success_rate": 0}}
    for db, url in URLS.items():
        driver = "mysql" if url.startswith("mysql:") else "postgres"
        participants[db] = {"driver": driver, "dsn": f"env:{db.upper()}_URL", "catalogue": {}}
    file = Path(resources.enter_context(tempfile.TemporaryDirectory()), "participants.yaml")
    file.write_text(json.dumps(participants))
    apply = resources.enter_context(throwaway_decree(file))


def dropped_by_alembic(engine, **options):
    with engine.connect() as connection:
        changes = compare_metadata(MigrationContext.configure(connection, opts=options), sqlalchemy.MetaData())
    return {change[1].name for change in changes if change[0] == "remove_table"}


def deposit(account, amount):
    return {"ops": [{"op": "add", "key": account, "amount": amount, "min": 0}, {"op": "get", "key": account}]}


class EveryStack(Rules):
    urls = URLS

    @classmethod
    def setUpClass(cls):
        cls.stack = stacks.STACKS[cls.__name__.lower()](cls.urls)
        cls.addClassCleanup(cls.stack.close)

    def setUp(self):
        self.id, self.admin = next(ids), admin
        self.stack.reconnect()
        self.addCleanup(self.stack.end_request)

    def block(self, **options):
        return self.stack.block(**self.stack.handles, **options)

    def write(self, _tx=None):
        for db in self.urls:
            self.stack.insert(db, self.id, "note")

    def assert_written(self, written):
        notes = [self.stack.read_elsewhere(db, self.id) for db in self.urls]
        self.assertEqual(notes, ["note" if written else None] * len(notes))
        self.assertEqual(admin.execute(PREPARED).fetchall(), [])

    def intercept_commit(self, function):
        """Returns a client that calls function(send) instead of sending :commit."""
        client = self.enterContext(decree.Client())
        post = client._post

        def intercepted(path, *args, **options):
            def send():
                return post(path, *args, **options)

            return function(send) if path.endswith(":commit") else send()

        client._post = intercepted
        return client

    def test_commits_with_prepared_and_added_branches(self):
        seen, account = [], f"account-{self.id}"
        with self.block() as tx:
            self.write()
            self.assertEqual(tx.prepare("bank-a", deposit(account, 5)), {account: "5"})
            tx.add("bank-b", deposit(account, 6))
            self.stack.hook(tx, "orders", lambda: seen.append(self.stack.read_elsewhere("orders", self.id)))
        self.assertEqual((seen, tx.result.results["bank-b"]), (["note"], {account: "6"}))
        self.assert_written(True)
        self.assertRaises(decree.Refused, tx.add, "courier", {})

    def test_a_caught_failure_of_add_or_prepare_still_aborts(self):
        cases = {
            decree.Rejected: lambda tx: tx.add("missing", {}),
            decree.Aborted: lambda tx: tx.prepare("bank-a", deposit("empty", -1)),
            decree.Refused: lambda tx: [tx.add("courier", {}) for _ in range(2)],
            TypeError: lambda tx: tx.add("courier", object()),
        }
        for error, call in cases.items():
            with self.assertRaises(error) as caught, self.block() as tx:
                self.write()
                with suppress(error):
                    call(tx)
                # The abort has left the connections open.
                self.assertEqual([self.stack.read(db, self.id) for db in self.urls], ["note"] * len(self.urls))
            if error is decree.Aborted:
                self.assertEqual((caught.exception.code, caught.exception.participant), ("vote", "bank-a"))
            self.assert_written(False)

    def test_a_swallowed_sql_error_aborts(self):
        with self.assertRaises(self.stack.error), self.block():
            self.write()
            with suppress(self.stack.error):
                self.stack.insert_now("orders", self.id, "duplicate")
        self.assert_written(False)

    def test_a_committed_key_returns_the_stored_value(self):
        key = f"key-{self.id}"
        first = self.block().run(lambda _: (self.write(), 2**60 + 1, "é"), key=key)
        second = self.block().run(self.fail, key=key)
        self.assertEqual((first.value, first.replayed), ([None, 2**60 + 1, "é"], False))
        self.assertEqual((second.value, second.replayed, second.txid), (first.value, True, first.txid))
        self.assertRaises(decree.Refused, self.block, key=key)

    def test_a_value_that_cannot_be_stored_aborts_and_frees_the_key(self):
        for value, error in ((object(), TypeError), ("x" * 5000, decree.Rejected)):
            with self.assertRaises(error):
                self.block().run(lambda _, value=value: self.write() or value, key=f"key-{self.id}")
            self.assert_written(False)
        self.assertIsNone(self.block().run(self.write, key=f"key-{self.id}").value)
        self.assert_written(True)

    def test_run_repeats_a_retryable_abort_within_its_bound(self):
        txids = set()

        def work(tx):
            txids.add(tx.txid)
            self.write()
            if len(txids) < 4:
                tx.add("flaky", {})

        self.assertRaises(decree.Aborted, self.block().run, work, key=f"key-{self.id}", attempts=2)
        self.assertEqual(len(txids), 2)
        self.block().run(work, key=f"key-{self.id}", attempts=5)
        self.assertEqual(len(txids), 4)
        self.assert_written(True)

    def test_a_failing_hook_does_not_undo_or_repeat_the_commit(self):
        hook, later = mock.Mock(side_effect=decree.Aborted("another transaction", retry=True)), mock.Mock()

        def work(tx):
            self.write()
            self.stack.hook(tx, "orders", lambda: hook())
            tx.on_commit(later)

        self.assertRaises(decree.Aborted, self.block().run, work, attempts=3)
        self.assertEqual((hook.call_count, later.call_count), (1, 1))
        self.assert_written(True)

    def test_an_unknown_outcome_or_damage_runs_no_hooks(self):
        def lose(send):
            raise decree.Unknown("lost", send()["txid"])

        cases = {decree.Unknown: lose, decree.Damaged: lambda send: send() | {"damage": "heuristic-hazard"}}
        for error, function in cases.items():
            self.id = next(ids)
            with self.assertRaises(error), self.block(client=self.intercept_commit(function)) as tx:
                self.write()
                self.stack.hook(tx, "orders", self.fail)
            self.assert_written(True)

    def test_a_failure_of_the_empty_commit_is_ignored(self):
        def disconnect(send):
            answer = send()
            query = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE datname = current_database()"
            killed = admin.execute(query + " AND state = 'idle in transaction' AND query ILIKE '%READ ONLY%'")
            self.assertEqual(killed.fetchall(), [(True,)])
            return answer

        seen = []
        with self.block(client=self.intercept_commit(disconnect)) as tx:
            self.write()
            self.stack.hook(tx, "orders", lambda: seen.append("hook"))
        self.assertEqual(seen, ["hook"])
        self.assert_written(True)

    def test_refuses_an_open_transaction_and_a_shared_connection(self):
        with self.stack.plain("orders"):
            self.assertRaises(decree.Refused, self.block().run, self.fail)
        shared = self.stack.block(orders=self.stack.handles["orders"], billing=self.stack.handles["orders"])
        self.assertRaises(decree.Refused, shared.run, self.fail)

    def test_refuses_an_asynchronous_function(self):
        async def work(_):
            self.write()

        self.assertRaises(decree.Refused, self.block().run, work)

    def test_a_joined_block_commits_with_its_caller(self):
        with self.stack.block() as caller:
            with self.stack.join(caller.header, **self.stack.handles):
                self.write()
            self.assertIsNone(self.stack.read_elsewhere("orders", self.id))
        self.assert_written(True)

    def test_a_joined_block_refuses_hooks_and_aborts_its_caller(self):
        with self.assertRaises(decree.Aborted), self.stack.block() as caller:
            joined = self.stack.join(caller.header, **self.stack.handles)
            with self.assertRaises(decree.Refused), joined as tx:
                self.write()
                self.stack.hook(tx, "orders", self.fail)
        self.assert_written(False)

    def test_join_rejects_a_bad_header(self):
        with self.stack.block() as caller:
            caller.add("courier", {})
            cases = {None: decree.Refused, "../x.y": decree.Refused, f"{caller.txid}.{'x' * 20}": decree.Rejected}
            for header, error in cases.items():
                with self.assertRaises(error), self.stack.join(header, **self.stack.handles):
                    self.fail("the block ran")


class Psycopg(EveryStack, unittest.TestCase):
    urls = {"orders": URLS["orders"]}  # noqa: RUF012

    def test_an_abort_from_elsewhere_is_raised_with_its_reason(self):
        with self.assertRaisesRegex(decree.Aborted, "by an operator"), self.block() as tx:
            self.write()
            self.enterContext(decree.Client())._post(f"/{tx.txid}:abort", {"reason": "by an operator"}, tx.txid)
        self.assert_written(False)

    def test_an_older_cursor_cannot_commit_on_an_autocommit_connection(self):
        connection = self.enterContext(psycopg.connect(URLS["orders"], autocommit=True))
        cursor = connection.cursor()
        with self.assertRaises(decree.Refused), decree.psycopg.transaction(orders=connection):
            self.assertRaises(psycopg.ProgrammingError, connection.commit)
            cursor.execute("ROLLBACK")
            self.assertRaises(decree.Refused, cursor.execute, stacks.INSERT, (self.id, "note"))
        self.assert_written(False)
        self.assertEqual((connection.autocommit, connection.cursor_factory), (True, psycopg.Cursor))

    def test_keeps_the_isolation_level_of_the_connection_and_allows_savepoints(self):
        connection = self.enterContext(psycopg.connect(URLS["orders"]))
        connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        with decree.psycopg.transaction(orders=connection):
            with suppress(psycopg.Error), connection.transaction():
                connection.execute("SELECT 1/0")
            self.assertEqual(connection.execute("SHOW transaction_isolation").fetchone(), ("serializable",))

    def test_a_lost_begin_is_repeated_while_the_function_hangs(self):
        client, repeated = self.warm_client(), threading.Event()
        with requests(lambda _: len(sent) == 1 or repeated.set()) as sent, self.block(client=client):
            self.assertTrue(repeated.wait(60))
            self.assertEqual(sent[0], sent[1])

    def test_a_template_of_another_cluster_is_a_retryable_abort(self):
        client = self.warm_client()
        ((shape, template),) = client._templates.items()
        client._templates[shape] = template._replace(id=template.id[::-1])
        with self.assertRaises(decree.Aborted) as caught:
            self.block(client=client).run(self.write)
        self.assertTrue(caught.exception.retry)
        self.assert_written(False)
        self.block(client=client).run(self.write)

    def test_a_closed_connection_is_not_retried_and_its_error_names_the_timeout(self):
        with self.assertRaises((psycopg.OperationalError, decree.Aborted)) as caught:
            self.block(timeout=0.5).run(
                lambda _: self.stack.handles["orders"].execute("SELECT pg_sleep(120)"), attempts=2
            )
        self.assertRegex(str(getattr(caught.exception, "__notes__", caught.exception)), "timeout|timed out")

    def test_the_fixture_recovers_from_a_schema_reset(self):
        admin.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public; " + TABLE)
        apply()
        self.block().run(self.write)
        self.assert_written(True)


class SQLAlchemy(EveryStack, unittest.TestCase):
    def test_the_session_cannot_commit_or_start_over_inside_the_block(self):
        session = self.stack.handles["billing"]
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

    def test_savepoints_work(self):
        with self.block():
            for db, session in self.stack.handles.items():
                with session.begin_nested():
                    self.stack.insert(db, self.id, "note")
                with suppress(self.stack.error), session.begin_nested():
                    self.stack.insert_now(db, self.id, "duplicate")
        self.assert_written(True)

    def test_writes_of_a_before_commit_listener_are_in_the_branch(self):
        sqlalchemy.event.listen(self.stack.handles["orders"], "before_commit", self.write, once=True)
        with self.block():
            pass
        self.assert_written(True)

    def test_listeners_can_write_to_a_session_that_was_already_flushed(self):
        def audit(*_):
            self.stack.insert("orders", self.id, "note")

        for name in ("before_flush", "before_commit"):
            self.id = next(ids)
            sqlalchemy.event.listen(self.stack.handles["billing"], name, audit, once=True)
            with self.block():
                self.stack.insert("billing", self.id, "note")
            self.assert_written(True)

    def test_connections_are_taken_by_name_and_hooks_run_in_keyword_order(self):
        seen = []
        for (db, session), name in itertools.product(self.stack.handles.items(), ("after_begin", "after_commit")):
            self.stack.listeners.append((session, name, lambda *_, db=db: seen.append(db)))
            sqlalchemy.event.listen(*self.stack.listeners[-1])
        self.block().run(self.write)
        self.assertEqual(seen, ["billing", "orders", "orders", "billing"])

    def test_nothing_commits_after_a_caught_attempt_to_end_the_transaction(self):
        insert = f"INSERT INTO item VALUES ({self.id}, 'note')"
        for (db, session), end in itertools.product(self.stack.handles.items(), ("commit", "rollback")):
            with self.assertRaises((decree.Refused, self.stack.error)), self.block():
                with suppress(decree.Refused):
                    getattr(session.connection() if end == "commit" else session, end)()
                for sql in (insert, insert, "COMMIT"):
                    self.assertRaises((decree.Refused, self.stack.error), self.stack.sql, db, sql)
            self.assert_written(False)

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
        admin.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public; " + TABLE)
        self.addCleanup(apply)
        self.addCleanup(admin.execute, "DROP SCHEMA decree CASCADE")
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "participants.yaml")
        file.write_text('orders: {driver: postgres, dsn: "env:ORDERS_URL", schema: decree, catalogue: {}}')
        with throwaway_decree(file), self.stack.block(orders=self.stack.handles["orders"]):
            self.stack.insert("orders", self.id, "note")
        self.assertEqual(dropped_by_alembic(self.stack.others["orders"]), {"item"})

    def test_the_filter_in_the_manual_hides_the_tables_from_alembic(self):
        page, names = (Path(__file__).resolve().parents[4] / "docs/build/python.md").read_text(), {}
        exec(page[page.index("def include_name") :].partition("\n\n")[0], names)
        for engine in self.stack.others.values():
            self.assertIn("decree_branch", dropped_by_alembic(engine))
            self.assertEqual(dropped_by_alembic(engine, include_name=names["include_name"]), {"item"})

    def test_refuses_autocommit_and_twophase(self):
        engine = self.stack.others["orders"]
        autocommit = sqlalchemy.orm.Session(engine.execution_options(isolation_level="AUTOCOMMIT"))
        for session in (autocommit, sqlalchemy.orm.Session(engine, twophase=True)):
            self.assertRaises(decree.Refused, decree.sqlalchemy.transaction(orders=session).run, self.fail)


class Django(EveryStack, unittest.TestCase):
    def test_a_transaction_that_is_marked_for_rollback_aborts(self):
        with self.assertRaises(self.stack.transaction.TransactionManagementError), self.block():
            self.write()
            with suppress(self.stack.error):
                self.stack.insert("billing", self.id, "duplicate")
        self.assert_written(False)

    def test_savepoints_work(self):
        with self.block():
            self.write()
            for db in self.urls:
                with suppress(self.stack.error), self.stack.plain(db):
                    self.stack.insert(db, self.id, "duplicate")
        self.assert_written(True)

    def test_a_hook_can_write_to_any_database(self):
        with self.block() as tx:
            self.stack.hook(tx, "orders", self.write)
        self.assert_written(True)
