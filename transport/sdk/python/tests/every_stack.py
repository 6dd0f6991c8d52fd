"""Tests that run on every stack."""

import asyncio
import itertools
import time
import types
from contextlib import suppress
from unittest import mock

import bridge
import databases
import stacks
from block_rules import Rules, requests
from databases import PREPARED, URLS, ids

import decree

OPEN = "SELECT query FROM pg_stat_activity WHERE state LIKE 'idle in transaction%' AND datname = current_database()"


def deposit(account, amount):
    return {"ops": [{"op": "add", "key": account, "amount": amount, "min": 0}, {"op": "get", "key": account}]}


class EveryStack(Rules):
    urls = URLS

    @classmethod
    def setUpClass(cls):
        cls.stack = stacks.STACKS[cls.__name__.lower()](cls.urls)
        cls.addClassCleanup(cls.stack.close)

    def setUp(self):
        self.id, self.admin, self.engines = next(ids), databases.admin, databases.engines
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
        self.assertEqual(databases.admin.execute(PREPARED).fetchall(), [])

    def intercept_commit(self, function):
        """Returns a client that calls function(send) instead of sending :commit."""
        client = self.enterContext(self.stack.Client())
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

    def test_decree_gets_every_add_and_refuses_a_second_one_unless_it_is_for_a_broker(self):
        with requests() as sent, self.assertRaises(decree.Rejected) as caught, self.block() as tx:
            self.write()
            tx.add("courier", 1)
            tx.add("courier", 2)
        self.assertEqual([branch["json"] for branch in dict(sent)["commit"]["branches"]], [1, 2])
        self.assertEqual(caught.exception.reason, "DUPLICATE_BRANCH")
        self.assert_written(False)

    def test_abort_rolls_back_without_an_exception_even_after_a_caught_failure(self):
        for failure in (
            lambda _: None,
            lambda tx: self.assertRaises(decree.Aborted, tx.prepare, "bank-a", deposit("empty", -1)),
            lambda _: self.assertRaises(self.stack.error, self.stack.insert_now, "orders", self.id, "duplicate"),
        ):
            with requests() as sent, self.block() as tx:
                self.write()
                self.stack.hook(tx, "orders", self.fail)
                failure(tx)
                tx.abort("sold out")
                self.assertRaisesRegex(decree.Aborted, "sold out", tx.add, "courier", {})
            self.assertEqual((tx.result, dict(sent)["abort"]["reason"]), (None, "sold out"))
            self.assert_written(False)
            self.assertRaises(decree.Refused, tx.abort)

    def test_run_raises_after_abort_without_a_retry_and_frees_the_key(self):
        def conflict():
            self.stack.sql("orders", "DO $$ BEGIN RAISE SQLSTATE '40001'; END $$")

        for then, error in ((object, decree.Aborted), (conflict, self.stack.error)):
            work = mock.Mock(side_effect=lambda tx, then=then: self.write() or tx.abort("é\ud800" * 10**6) or then())
            with self.assertNoLogs("decree"):
                self.assertRaises(error, self.block().run, work, key=f"key-{self.id}", attempts=3)
            self.assertEqual(work.call_count, 1)
            self.assert_written(False)
        self.assertFalse(self.block().run(self.write, key=f"key-{self.id}").replayed)

    def test_abort_in_a_joined_block_aborts_its_caller(self):
        with self.assertRaisesRegex(decree.Aborted, "sold out"), self.stack.block() as caller:
            with self.stack.join(caller.header, **self.stack.handles) as tx:
                self.write()
                tx.abort("sold out")
            returned = True
        self.assertTrue(returned)
        self.assert_written(False)

    def test_an_unconfirmed_abort_is_unknown_if_the_caller_can_still_commit(self):
        client = self.enterContext(self.stack.Client())
        with self.stack.block() as caller:
            joined = self.stack.join(caller.header, client=client)
            with self.assertRaises(decree.Unknown), self.assertLogs("decree"), joined as tx:
                tx.add("courier", {})
                client._post = mock.Mock(side_effect=decree.Unavailable("down"))
                tx.abort()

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
            killed = databases.admin.execute(query + " AND state = 'idle in transaction' AND query ILIKE '%READ ONLY%'")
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

    def test_a_block_can_join_only_its_own_transaction(self):
        with self.stack.block() as first, decree.outside_transaction():
            with self.assertRaisesRegex(decree.Refused, "nested block"), self.stack.block():
                self.assertRaises(decree.Refused, self.stack.join(first.header).__enter__)
            self.assertRaises(decree.Refused, decree.current)
            first.add("courier", {})

    def test_a_caught_write_outside_the_transaction_on_the_blocks_connection_aborts(self):
        with self.assertRaisesRegex(decree.Refused, "block's own connection"), self.block():
            self.write()
            with decree.outside_transaction():
                self.assertEqual(self.stack.read("orders", self.id), "note")
                self.assertRaises(decree.Refused, self.stack.insert_now, "orders", next(ids), "note")
        self.assert_written(False)

    def test_join_rejects_a_bad_header(self):
        with self.stack.block() as caller:
            caller.add("courier", {})
            cases = {None: decree.Refused, "../x.y": decree.Refused, f"{caller.txid}.{'x' * 20}": decree.Rejected}
            for header, error in cases.items():
                with self.assertRaises(error), self.stack.join(header, **self.stack.handles):
                    self.fail("the block ran")


class EveryAsyncStack(EveryStack):
    """Needs bridge.InLoop. Each test has its own loop, and therefore its own connections."""

    stack = None

    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        if not self.stack:
            self.stack = self.kind(self.urls)
            self.addCleanup(self.stack.close)
        super().setUp()

    def reach_deadline(self, begin):
        self.assertAlmostEqual(begin.timer.when() - asyncio.get_running_loop().time(), 30, delta=30)
        begin.timer._run()

    test_refuses_an_asynchronous_function = None
    test_an_interruption_at_any_wait_leaves_a_true_belief = None

    def cancel_at_each_await(self, run, repeatedly):
        """Calls run(work) with a cancellation at its first await, then at its second, and so on."""
        outcomes, number, misses = set(), 0, 0
        while True:
            self.setUp()
            hook = mock.Mock()

            def work(tx, hook=hook):
                self.write()
                tx.add("courier", {})
                tx.target.on_commit(hook)

            cancelled, error = bridge.wait(cancelling(bridge.spawn(run, work), number, repeatedly))
            outcome = decree.outcome_of(error) if error else "committed"
            with self.subTest(number=number, outcome=outcome):
                self.assertEqual(bool(error), cancelled)
                self.assertIn(outcome, ("committed", "aborted"))
                self.stack.reconnect()
                self.assert_written(outcome == "committed")
                self.assertEqual(hook.call_count, int(outcome == "committed"))
                self.assertEqual(self.admin.execute(OPEN).fetchall(), [])
                if outcome == "aborted":
                    run(work)  # This needs the locks and the key of the cancelled block.
            if cancelled:
                outcomes.add(outcome)
                number += 1
            elif "committed" in outcomes or misses == 20:
                break
            else:  # The number of awaits varies, so a short run can end before any cancellation has followed a commit.
                misses, number = misses + 1, number - 1
        self.assertEqual(outcomes, {"committed", "aborted"})

    def test_a_cancellation_at_any_await_leaves_a_true_outcome(self):
        client = self.warm_client()
        self.cancel_at_each_await(self.block(client=client).run, repeatedly=False)

    def test_a_cancellation_that_is_repeated_at_every_await_leaves_a_true_outcome_and_frees_the_key(self):
        client = self.warm_client()
        self.cancel_at_each_await(lambda work: self.block(client=client).run(work, key=f"k{self.id}"), repeatedly=True)

    def test_waiting_for_a_lock_or_a_key_does_not_block_the_loop(self):
        # The rival's block waits for this task's, so this test hangs unless the loop keeps running.
        rival = self.kind(self.urls)
        self.addCleanup(rival.close)
        waiting = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'"

        def collide(key):
            with suppress(rival.error):
                block = rival.block(**rival.handles, lock_timeout=600)
                return block.run(lambda _: rival.insert_now("orders", self.id, "rival"), key=key)

        def work(_):
            self.stack.insert_now("orders", self.id, "note")
            with requests() as sent, decree.outside_transaction():
                tasks.append(asyncio.ensure_future(bridge.spawn(collide, key)))
                while not (sent if key else self.admin.execute(waiting).fetchall()):
                    bridge.wait(asyncio.sleep(0.001))

        for key in (None, f"key-{self.id}"):
            self.id, tasks = next(ids), []
            self.block(timeout=600).run(work, key=key)
            result = bridge.wait(tasks[0])
            self.assertTrue(result.replayed if key else result is None)

    def test_a_task_of_a_failed_attempt_cannot_write_in_the_next_one(self):
        tasks, resume, late = [], asyncio.Event(), next(ids)

        def write_late():
            bridge.wait(resume.wait())
            self.stack.sql("orders", f"INSERT INTO item VALUES ({late}, 'late')")

        def work(tx):
            if not tasks:
                tasks.append(asyncio.ensure_future(bridge.spawn(write_late)))
                raise decree.Aborted("a conflict", tx.txid, retry=True)
            resume.set()
            self.assertRaisesRegex(decree.Refused, "task was started", bridge.wait, tasks[0])
            self.write()

        self.block().run(work, attempts=2)
        self.assert_written(True)
        self.assertIsNone(self.stack.read_elsewhere("orders", late))

    def after_failed_block(self, function):
        """Calls function in a task that has outlived a failed block."""
        resume = asyncio.Event()
        with self.assertRaises(ZeroDivisionError), self.block(timeout=600):
            result = self.stack.start(lambda: bridge.wait(resume.wait()) and function())
            raise ZeroDivisionError
        resume.set()
        result()

    def test_a_task_of_a_failed_block_cannot_write_elsewhere(self):
        def write_late():
            for write in (
                lambda: self.stack.insert_elsewhere("orders", self.id),
                lambda: self.block().run(self.fail),
                lambda: self.stack.Client().submit({"flaky": {}}),
            ):
                self.assertRaisesRegex(decree.Refused, "task was started.*TaskGroup.*outside_transaction", write)

        self.after_failed_block(write_late)
        self.assert_written(False)

    def test_a_failed_block_allows_reads_and_the_writes_of_its_caller_and_of_workers(self):
        separate, later = next(ids), next(ids)

        def work():
            self.assertIsNone(self.stack.read_elsewhere("orders", self.id))
            with decree.outside_transaction():
                self.stack.insert_elsewhere("orders", separate)
            with mock.patch("decree._scope.time", monotonic=lambda: time.monotonic() + 600):
                self.stack.insert_elsewhere("orders", later)

        self.after_failed_block(work)
        self.stack.insert_elsewhere("orders", self.id)
        self.assertEqual([self.stack.read_elsewhere("orders", id) for id in (separate, later, self.id)], ["note"] * 3)

    def test_an_add_that_is_not_awaited_aborts(self):
        with self.assertRaisesRegex(decree.Refused, "await"), self.block() as tx:
            self.write()
            self.addCleanup(tx.target.add("courier", {}).close)
        self.assert_written(False)

    def test_rejects_a_synchronous_client(self):
        self.assertRaisesRegex(TypeError, "AsyncClient", self.block, client=decree.Client())


async def cancelling(work, number, repeatedly):
    """Runs work in a task, and cancels that at its await with this number, and optionally at all later ones.

    It returns whether the task got that far, and the CancelledError that came out of the work.
    """

    @types.coroutine
    def stepping():
        resume, value = work.send, None
        for step in itertools.count():
            try:
                future = resume(value)
            except (StopIteration, asyncio.CancelledError) as end:
                return step > number, None if isinstance(end, StopIteration) else end
            if step == number or (repeatedly and step > number):
                asyncio.current_task().cancel()
            try:
                resume, value = work.send, (yield future)
            except BaseException as error:
                resume, value = work.throw, error

    async def main():
        return await stepping()

    return await asyncio.create_task(main())
