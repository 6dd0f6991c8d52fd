"""Tests of the blocks against real databases, for the cases that are particular to Python.

The scenario suite covers what all languages share.
"""

import asyncio
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from unittest import mock

import anyio
import bridge
import databases
import psycopg
import stacks
from block_rules import requests
from bridge import wait
from databases import TABLE, URLS, ids
from django.http import HttpResponse
from every_stack import EveryAsyncStack, EveryStack

import decree
from decree import _drivers, _io

SLEEPERS = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"

setUpModule = databases.set_up_module


class EveryDriver(EveryStack):
    def test_refuses_a_copy_into_another_connection(self):  # The proxy of the scenario suite does not support COPY.
        with self.assertRaisesRegex(decree.Refused, "another connection"), self.block():
            self.stack.copy_elsewhere(self.id)
        self.assert_written(False)


class Psycopg(EveryDriver, unittest.TestCase):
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
            self.assertRaises(decree.Refused, cursor.execute, "ROLLBACK")
            self.assertRaises(decree.Refused, cursor.execute, stacks.INSERT, (self.id, "note"))
        self.assert_written(False)
        self.assertEqual((connection.autocommit, connection.cursor_factory), (True, psycopg.Cursor))

    def test_nothing_commits_after_a_rollback_below_the_cursors(self):
        connection = self.enterContext(psycopg.connect(URLS["orders"], autocommit=True))
        with self.assertRaises(decree.Refused), decree.psycopg.transaction(orders=connection):
            connection.pgconn.exec_(b"ROLLBACK")
            self.assertRaises(decree.Refused, connection.execute, stacks.INSERT, (self.id, "note"))
        self.assert_written(False)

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
        databases.admin.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public; " + TABLE)
        databases.apply()
        self.block().run(self.write)
        self.assert_written(True)


class AsyncDriver(EveryAsyncStack, EveryDriver):
    def test_a_task_that_outlives_a_failed_block_cannot_write(self):
        resume = asyncio.Event()

        def write_late():
            wait(resume.wait())
            self.stack.insert_now("orders", self.id, "late")

        with self.assertRaises(ZeroDivisionError), self.block():
            task = asyncio.ensure_future(bridge.spawn(write_late))
            raise ZeroDivisionError
        resume.set()
        self.assertRaisesRegex(decree.Refused, "task was started", wait, task)
        self.assert_written(False)
        with self.stack.plain("orders"):  # The caller can still use the connection.
            self.assertIsNone(self.stack.read("orders", self.id))

    def test_the_timeout_error_of_anyio_leads_to_the_outcome_and_is_not_repeated_during_the_cleanup(self):
        async def hang(_):
            scopes[0].deadline = 0
            await asyncio.Event().wait()

        async def main():
            with anyio.fail_after(600) as scope:
                scopes.append(scope)
                await self.block().block.run(hang)

        scopes = []
        with mock.patch("asyncio.wait", wraps=asyncio.wait) as waits, self.assertRaises(TimeoutError) as caught:
            wait(main())
        self.assertEqual(decree.outcome_of(caught.exception), "aborted")
        self.assertLess(waits.call_count, 10)


class AsyncPsycopg(bridge.InLoop, AsyncDriver, unittest.TestCase):
    kind, urls = stacks.AsyncPsycopg, Psycopg.urls


class Asyncpg(bridge.InLoop, AsyncDriver, unittest.TestCase):
    kind, urls = stacks.Asyncpg, Psycopg.urls

    def test_savepoints_cursors_and_bulk_writes_are_in_the_branch(self):
        connection, more = self.stack.handles["orders"], [next(ids), next(ids)]
        with self.assertRaises(ZeroDivisionError), self.block():
            with self.stack.plain("orders"):
                self.write()
            with suppress(*self.stack.error), self.stack.plain("orders"):
                self.write()
            wait(connection.executemany("INSERT INTO item VALUES ($1, 'note')", [more[:1]]))
            wait(connection.copy_records_to_table("item", records=[(more[1], "note")]))
            cursor = wait(connection.cursor("SELECT id FROM item WHERE id >= $1 ORDER BY id", more[0]))
            self.assertEqual([row["id"] for row in wait(cursor.fetch(5))], more)
            raise ZeroDivisionError
        self.assertEqual([self.stack.read_elsewhere("orders", id) for id in (self.id, *more)], [None] * 3)

    def test_an_older_prepared_statement_cannot_end_the_transaction(self):
        rollback = wait(self.stack.handles["orders"].prepare("ROLLBACK"))
        with self.assertRaises(decree.Refused), self.block():
            self.assertRaises(decree.Refused, wait, rollback.fetch())

    def test_a_pool_is_rejected_with_advice(self):
        self.assertRaisesRegex(TypeError, "acquire", self.stack.block(orders=self.stack.pools["orders"]).run, self.fail)

    def test_the_timeout_error_of_asyncio_leads_to_the_outcome(self):
        def hang(_):
            self.write()
            wait(asyncio.Event().wait())

        with self.assertRaises(asyncio.TimeoutError) as caught:
            wait(asyncio.wait_for(bridge.spawn(self.block().run, hang), 0.05))
        self.assertEqual(decree.outcome_of(caught.exception), "aborted")
        self.assertIsNone(decree.outcome_of(ValueError()))

    def test_a_cancelled_block_does_not_wait_for_a_database_that_hangs(self):
        async def hang(driver, statements, begin):
            await run(driver, ["SELECT pg_sleep(600)"] if statements == ["ROLLBACK"] else statements, begin)

        def work(_):
            self.write()
            asyncio.current_task().cancel()
            wait(asyncio.Event().wait())

        run = _drivers.Asyncpg.run
        self.addCleanup(self.admin.execute, SLEEPERS)
        self.enterContext(mock.patch.object(_drivers.Asyncpg, "run", hang))
        self.enterContext(mock.patch.object(_io.AsyncIO.protect, "__defaults__", (0.5,)))
        self.assertRaises(asyncio.CancelledError, wait, asyncio.ensure_future(bridge.spawn(self.block().run, work)))
        self.assertIsNone(self.stack.handles["orders"]._con)  # The pool has dropped the connection.
        self.assert_written(False)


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

    def test_a_view_keeps_its_error_response_after_a_lost_connection(self):
        @self.block()
        def view():
            self.write()
            with suppress(self.stack.error):
                self.stack.sql("orders", "SELECT pg_terminate_backend(pg_backend_pid())")
            return HttpResponse(status=503)

        self.assertEqual(view().status_code, 503)
        self.assert_written(False)

    def test_an_alias_can_be_outside_every_block(self):
        self.enterContext(
            mock.patch.dict(self.stack.connections["orders-other"].settings_dict, DECREE_OUTSIDE_TRANSACTION=True)
        )
        with self.assertRaises(ZeroDivisionError), self.block():
            self.stack.insert("orders-other", self.id, "note")
            raise ZeroDivisionError
        self.assertEqual(self.stack.read("orders", self.id), "note")

    def test_refuses_a_write_on_a_connection_that_another_thread_already_had(self):
        thread = self.enterContext(ThreadPoolExecutor(1))
        self.addCleanup(thread.submit, self.stack.close)
        thread.submit(self.stack.read, "orders", self.id).result()
        with self.assertRaisesRegex(decree.Refused, "block's thread"), self.block():
            thread.submit(copy_context().run, self.write).exception()
        self.assert_written(False)

    def test_a_hook_can_write_to_any_database(self):
        with self.block() as tx:
            self.stack.hook(tx, "orders", self.write)
        self.assert_written(True)

    def test_a_decorated_function_has_a_transaction_for_each_call(self):
        @self.block()
        def place(id, *, fail=False):
            """Places an order."""
            self.id = id
            self.write()
            decree.current().add("courier", {})
            return next(iter(())) if fail else decree.current()

        self.assertRaises(StopIteration, place, next(ids), fail=True)
        self.assert_written(False)
        first, second = place(next(ids)), place(next(ids))
        self.assert_written(True)
        self.assertNotEqual(first.result.txid, second.result.txid)
        self.assertEqual(place.__doc__, "Places an order.")
        self.assertRaises(decree.Refused, decree.current)

    def test_refuses_to_decorate_a_function_whose_work_would_run_later(self):
        async def view():
            pass

        for function in (view, lambda: (yield)):
            self.assertRaises(decree.Refused, self.block(), function)
