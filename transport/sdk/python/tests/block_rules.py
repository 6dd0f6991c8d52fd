"""Tests of the rules in docs/reference/blocks.md. They run on every stack."""

import itertools
import json
import logging
import threading
from contextlib import ExitStack, contextmanager, suppress
from unittest import mock

import decree
from decree import _drivers, _http

WAITS = [(_drivers.Driver, "finish"), (_drivers.Psycopg, "finish"), (_http.Connection, "receive")]


@contextmanager
def interrupting(number, error):
    """Raises the error at the start or the end of one of the library's waits, and yields whether it has."""
    counter, raised = itertools.count(), threading.Event()

    def point():
        if threading.current_thread() is threading.main_thread() and next(counter) == number:
            raised.set()
            raise error

    def around(wait):
        async def interrupted(self):
            return (point(), await wait(self), point())[1]

        return interrupted

    with ExitStack() as patches:
        patches.enter_context(mock.patch.object(logging.getLogger("decree"), "disabled", True))
        for owner, name in WAITS:
            patches.enter_context(mock.patch.object(owner, name, around(getattr(owner, name))))
        yield raised


@contextmanager
def requests(lose=lambda verb: False):
    """Yields the list of the calls to decree, and loses those that `lose` selects."""
    sent, send = [], _http.Connection.send

    async def record(connection, path, headers, body, timeout):
        verb = path.rpartition(":")[2]
        sent.append((verb, json.loads(body)))
        if not lose(verb):
            await send(connection, path, headers, body, timeout)

    with mock.patch.object(_http.Connection, "send", record):
        yield sent


@contextmanager
def busy(verb, **fields):
    """Answers the first such call with BUSY, and loses the :begin of a block that has started."""
    send, receive, sent, refused = _http.Connection.send, _http.Connection.receive, [], []
    answer = json.dumps({"reason": "BUSY", "retry_after": "1ms", **fields}).encode()

    async def divert(connection, path, headers, body, timeout):
        sent.append(path.rpartition(":")[2])
        if sent[-1] == verb and sent.count(verb) == 1:
            refused.append(connection)
            await send(connection, "/v1/missing", headers, body, timeout)
        elif not json.loads(body).get("started"):
            await send(connection, path, headers, body, timeout)

    async def replace(connection):
        response = await receive(connection)
        return _http.Response(429, {}, answer) if connection in refused and refused.pop() else response

    with mock.patch.multiple(_http.Connection, send=divert, receive=replace):
        yield sent


def refuse(begin):
    begin._reject(decree.Rejected("overloaded", reason="BUSY", status=429, _overloaded="orders"))


class Rules:
    def reach_deadline(self, begin):
        begin.deadline = 0

    def warm_client(self):
        """Returns a client that has a template, and a connection to the leader."""
        client = self.enterContext(self.stack.Client())
        self.block(client=client).run(lambda _: None)
        # A slow response to :begin makes the client drop its template and try another node.
        for _ in range(20):
            self.block(client=client).run(lambda _: None)
            if client._templates and client._preferred.idle:
                return client
        raise AssertionError("the client has no template or no idle connection")

    def test_an_interruption_that_leaves_psycopgs_lock_held_does_not_hang(self):
        start, leaked, hung = _drivers.Psycopg.start, [], threading.Event()

        def interrupted(driver, statements, begin=False):
            if leaked or not any("PREPARE TRANSACTION" in sql for sql in statements):
                return start(driver, statements, begin)
            lock = driver.connection.lock
            lock.acquire()
            leaked.append(driver.connection)
            watchdog = threading.Timer(60, lambda: (hung.set(), lock.release()))
            watchdog.start()
            self.addCleanup(watchdog.cancel)
            raise TimeoutError

        with suppress(TimeoutError), mock.patch.object(_drivers.Psycopg, "start", interrupted), self.block():
            self.write()
        self.assertFalse(hung.is_set())
        self.assert_written(not leaked)  # Stacks with other drivers are not interrupted.
        for connection in leaked:
            self.assertEqual((connection.closed, connection.lock.locked()), (True, False))

    def test_an_interruption_at_any_wait_leaves_a_true_belief(self):
        for kind in (TimeoutError, KeyboardInterrupt):
            for number in itertools.count():
                self.setUp()
                hook, error, committed = mock.Mock(), kind(), True
                try:
                    with interrupting(number, error) as raised, self.block() as tx:
                        self.write()
                        tx.on_commit(hook)
                except kind:
                    committed = kind is KeyboardInterrupt and getattr(error, "decree_outcome", "") == "committed"
                else:
                    self.assertFalse(raised.is_set() and kind is KeyboardInterrupt)
                with self.subTest(kind=kind, number=number):
                    self.assert_written(committed)
                    self.assertEqual(hook.call_count, int(committed))
                if not raised.is_set():
                    break

    def test_an_interrupted_commit_is_unknown_without_an_answer(self):
        client = self.enterContext(self.stack.Client())

        def interrupt(path, *args, **options):
            if path.endswith(":commit"):
                self.stack.Client._post(client, path, *args, **options)
            raise TimeoutError

        with self.assertRaises(decree.Unknown), self.block(client=client):
            self.write()
            client._post = interrupt
        self.assert_written(True)

    def test_nothing_commits_after_a_stray_commit_or_rollback(self):
        insert = f"INSERT INTO item VALUES ({self.id}, 'note')"
        cases = [(db, sql) for db in self.urls for sql in ("COMMIT", "rollback and chain")]
        for db, stray in [*cases, ("orders", f"SELECT 1; ROLLBACK; {insert}")]:
            with self.subTest(db=db, stray=stray), self.assertRaises(decree.Refused), self.block():
                for sql in (stray, insert, "COMMIT"):
                    with suppress(decree.Refused):
                        self.stack.sql(db, sql)
            self.assert_written(False)

    def test_conflicts_are_retried_and_other_errors_are_not(self):
        fail = "DO $$ BEGIN RAISE SQLSTATE '{}'; END $$"
        cases = [("orders", fail.format(code), runs) for code, runs in (("40P01", 2), ("55P03", 2), ("23505", 1))]
        if self.urls.get("billing", "").startswith("mysql:"):
            cases.append(("billing", "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205", 2))
        for db, sql, runs in cases:
            work = mock.Mock(side_effect=lambda _, db=db, sql=sql: self.stack.sql(db, sql))
            self.assertRaises(self.stack.error, self.block().run, work, attempts=2)
            self.assertEqual(work.call_count, runs, sql)

    def test_a_conflict_at_prepare_is_retried(self):
        runs = []

        def work(tx):
            runs.append(tx.txid)
            self.stack.read("orders", -self.id)
            self.stack.insert_now("orders", self.id, "note")
            if len(runs) == 1:
                decree.outside_transaction()(self.admin.execute)(
                    f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT FROM item WHERE id = {self.id};"
                    f"INSERT INTO item VALUES ({-self.id}, 'note'); COMMIT"
                )

        self.block(isolation="serializable").run(work, attempts=2)
        self.assertEqual(len(runs), 2)

    def test_settings_apply_to_blocks_and_joins_and_do_not_outlive_them(self):
        def current():
            return [self.stack.sql("orders", f"SHOW {name}")[0] for name in ("transaction_isolation", "lock_timeout")]

        options = {"isolation": "repeatable read", "lock_timeout": 0.25}
        with self.block(**options):
            self.assertEqual(current(), ["repeatable read", "250ms"])
        with self.stack.block() as caller, self.stack.join(caller.header, **self.stack.handles, **options):
            self.assertEqual(current(), ["repeatable read", "250ms"])
        with self.block():
            self.assertEqual(current(), ["read committed", "2s"])
        self.assertRaises(ValueError, self.block, isolation="snapshot")
        self.assertRaises(ValueError, self.block, lock_timeout=0)

    def test_an_inner_block_outside_the_transaction_is_refused_or_independent(self):
        others = {db: handle for db, handle in self.stack.handles.items() if db != "orders"}
        with self.assertRaises(ZeroDivisionError), self.stack.block(orders=self.stack.handles["orders"]):
            self.assertRaises(decree.Refused, decree.outside_transaction()(self.block().run), self.fail)
            self.stack.insert_now("orders", self.id, "note")
            with decree.outside_transaction(), self.stack.block(**others) as inner:
                inner.add("courier", {})
                for db in others:
                    self.stack.insert(db, self.id, "note")
            raise ZeroDivisionError
        self.assertIsNotNone(inner.result)
        for db in self.urls:
            self.assertEqual(self.stack.read_elsewhere(db, self.id), "note" if db in others else None)

    def test_a_block_needs_only_the_response_to_its_commit(self):
        client, payload = self.warm_client(), {"n": 1}
        with requests(lambda verb: verb == "begin") as sent, self.block(client=client) as tx:
            self.write()
            tx.add("courier", payload)
            payload.clear()
        self.assertEqual({verb for verb, _ in sent}, {"begin", "commit"})
        self.assertEqual(dict(sent)["commit"]["branches"], [{"participant": "courier", "json": {"n": 1}}])
        self.assert_written(True)

    def test_prepared_branches_are_discarded_if_decree_never_heard_of_them(self):
        client = self.warm_client()
        client._post = mock.Mock(side_effect=decree.Unavailable("down"))
        with requests(lambda _: True), self.assertLogs("decree"):
            self.assertRaises(decree.Unavailable, self.block(client=client).run, self.write)
        self.assert_written(False)
        self.block().run(self.write)  # This needs the locks of the first block.

    def test_the_timeout_frees_the_locks_if_begin_never_arrives(self):
        client = self.warm_client()
        lost = requests(lambda verb: verb == "begin")
        with lost, self.assertRaises(decree.Aborted) as caught, self.block(client=client) as tx:
            for db in self.urls:
                self.stack.insert_now(db, self.id, "hung")
            self.reach_deadline(tx._begin)
            for engine in (self.engines[db] for db in self.urls):
                with decree.outside_transaction(), engine.connect() as other:  # This waits for the block's lock.
                    other.exec_driver_sql(f"INSERT INTO item VALUES ({self.id}, 'other')")
        self.assertEqual((caught.exception.code, caught.exception.retry), ("timeout", True))
        self.assert_written(False)

    def test_a_refusal_frees_the_locks_of_a_block_that_hangs(self):
        client = self.warm_client()
        lost = requests(lambda verb: verb == "begin")
        with lost, self.assertRaises(decree.Aborted) as caught, self.block(client=client, timeout=600) as tx:
            self.stack.insert_now("orders", self.id, "hung")
            refuse(tx._begin)
            while True:
                self.stack.sql("orders", "SELECT pg_sleep(0.01)")
        error = caught.exception
        self.assertEqual((error.code, error.participant, error.retry), ("refused", "orders", True))
        self.assert_written(False)

    def test_a_refused_begin_is_not_repeated_and_the_next_attempt_waits(self):
        def work(tx):
            self.write()
            while tx._begin and not tx._begin.rejection:
                self.stack.sql("orders", "SELECT pg_sleep(0.01)")

        client = self.warm_client()
        with busy("begin", participant="orders") as sent:
            self.block(client=client).run(work, attempts=2)
        self.assertEqual(sent, ["begin", "abort", "begin", "commit"])
        self.assert_written(True)

    def test_a_prepared_block_rolls_back_for_an_overload_but_waits_for_a_rate_limit(self):
        client = self.warm_client()
        with busy("commit", participant="orders"):
            self.assertRaises(decree.Aborted, self.block(client=client).run, self.write)
        self.assert_written(False)
        client = self.warm_client()
        with busy("commit"):
            self.block(client=client).run(self.write)
        self.assert_written(True)

    def test_a_template_whose_statements_fail_is_replaced(self):
        client, work = self.warm_client(), mock.Mock(side_effect=self.write)
        (template,) = client._templates.values()
        template.branches[-1]["begin"].append("SELECT * FROM missing")
        self.block(client=client).run(work)
        self.assertEqual(work.call_count, 1)
        self.assert_written(True)

    def test_an_abort_before_the_branch_begins_is_not_a_constraint_violation(self):
        client = self.enterContext(self.stack.Client())

        def abort_at_once(path, body, txid, **options):
            answer = self.stack.Client._post(client, path, body, txid, **options)
            self.stack.Client._post(client, f"/{txid}:abort", {"reason": "too late"}, txid)
            return answer

        client._post = abort_at_once
        self.assertRaisesRegex(decree.Aborted, "too late", self.block(client=client).run, self.fail)
