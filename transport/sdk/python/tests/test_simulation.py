"""Tests of decree.simulate with psycopg, asyncpg and submissions. They use a database, but no cluster."""

import os
import unittest
from contextlib import suppress
from unittest import mock

import bridge
import psycopg
import stacks
from databases import TABLE, URLS, ids

import decree


def decline(_):
    raise decree.Aborted("declined", values={"code": 51})


class Simulated(bridge.InLoop, unittest.TestCase):
    kind = stacks.Psycopg

    def setUp(self):
        self.enterContext(mock.patch.dict(os.environ, DECREE_ENDPOINTS=""))
        self.simulation = self.enterContext(decree.simulate(payments=lambda cents: cents + 1, bank=decline))


class Psycopg(Simulated):
    def setUp(self):
        super().setUp()
        self.id = -next(ids)  # The other modules use the positive IDs.
        with psycopg.connect(URLS["orders"], autocommit=True) as admin:
            admin.execute(f"{TABLE}; DELETE FROM item WHERE id < 0")
            admin.execute("CREATE TABLE IF NOT EXISTS deferred (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        self.stack = self.kind({"orders": URLS["orders"]})
        self.addCleanup(self.stack.close)

    def block(self, **options):
        return self.stack.block(**self.stack.handles, **options)

    def write(self, _tx=None):
        self.stack.insert("orders", self.id, "note")

    def test_a_block_commits_and_records_its_other_branches(self):
        seen = []
        with self.block(labels={"shop": "eu"}) as tx:
            self.write()
            tx.label(order=1)
            tx.add("events", tx.prepare("payments", 5))
            tx.add("events", 7)
            tx.on_commit(lambda: seen.append(self.stack.read_elsewhere("orders", self.id)))
        self.assertEqual((seen, self.simulation.labels), (["note"], [{"shop": "eu", "order": "1"}]))
        self.assertEqual(self.simulation.committed, [("payments", 5), ("events", 6), ("events", 7)])

    def test_what_fails_with_a_cluster_fails_here(self):
        def swallow(_):
            with suppress(self.stack.error):
                self.stack.sql("orders", "SELECT 1/0")

        for error, end in (
            (ZeroDivisionError, lambda _: 1 / 0),
            (decree.Aborted, lambda tx: tx.add("bank", {})),
            (decree.Aborted, lambda tx: tx.prepare("bank", {})),
            (decree.Aborted, lambda tx: tx.abort()),
            (decree.Rejected, lambda tx: [tx.prepare("payments", 1) for _ in range(2)]),
            (decree.Rejected, lambda tx: tx.add("orders", {})),
            (decree.Refused, lambda _: self.stack.sql("orders", "SELECT 1; COMMIT")),
            (decree.Refused, lambda _: self.stack.insert_elsewhere("orders", self.id - 1_000_000)),
            (decree.Refused, lambda _: self.stack.Client().submit({"events": {}})),
            (self.stack.error, swallow),
            (self.stack.error, lambda _: self.stack.sql("orders", "INSERT INTO deferred VALUES (1), (1)")),
        ):
            with self.subTest(error):
                self.assertRaises(error, self.block().run, lambda tx, end=end: self.write() or end(tx))
                self.assertEqual((self.stack.read_elsewhere("orders", self.id), self.simulation.committed), (None, []))
        self.block().run(self.write)
        self.assertEqual(self.stack.read_elsewhere("orders", self.id), "note")

    def test_a_block_is_a_savepoint_in_the_transaction_of_a_test(self):
        with suppress(KeyError), self.stack.plain("orders"):
            self.assertRaises(ZeroDivisionError, self.block().run, lambda _: self.write() or 1 / 0)
            results = [self.block().run(self.write, key="order") for _ in range(2)]
            self.assertEqual([result.replayed for result in results], [False, True])
            self.assertEqual(self.stack.read("orders", self.id), "note")
            raise KeyError
        self.assertIsNone(self.stack.read_elsewhere("orders", self.id))

    def test_two_participants_cannot_share_a_connection(self):
        block = self.block(billing=self.stack.handles["orders"])
        self.assertRaisesRegex(decree.Refused, "already in a transaction", block.run, self.fail)


class AsyncPsycopg(Psycopg):
    kind = stacks.AsyncPsycopg


class Asyncpg(Psycopg):
    kind = stacks.Asyncpg


class Submissions(Simulated):
    client = decree.Client

    def test_a_key_commits_once(self):
        client = self.client()
        labels = {"order": 1, "coupon": None}
        results = [client.submit({"payments": 5, "events": {}}, key="a", labels=labels) for _ in range(2)]
        self.assertEqual(
            [(r.results, r.replayed) for r in results], [({"payments": 6}, False), ({"payments": 6}, True)]
        )
        self.assertEqual(self.simulation.committed, [("payments", 5), ("events", {})])
        self.assertEqual(self.simulation.labels, [{"order": "1"}])
        self.assertEqual(client.inquire_key("a").outcome, "committed")
        self.assertRaisesRegex(decree.Rejected, "other branches", client.submit, {"payments": 6}, key="a")
        self.assertRaisesRegex(decree.Rejected, "has committed", client.abort_key, "a")
        block = decree.psycopg.transaction()
        self.assertRaisesRegex(decree.Rejected, "a submission", block.run, self.fail, key="a")
        self.assertRaisesRegex(TypeError, "stored for replays", block.run, lambda _: object(), key="b")

    def test_a_decline_commits_nothing(self):
        with self.assertRaises(decree.Aborted) as caught:
            self.client().submit({"events": {}, "bank": {}})
        self.assertEqual((caught.exception.participant, caught.exception.values), ("bank", {"code": 51}))
        self.assertEqual(self.simulation.committed, [])

    def test_an_aborted_key_never_runs(self):
        client = self.client()
        client.abort_key("a")
        self.assertEqual(client.inquire_key("b").outcome, "aborted")
        for key in "ab":
            self.assertRaises(decree.Aborted, client.submit, {"events": {}}, key=key)
            self.assertRaises(decree.Aborted, decree.psycopg.transaction().run, self.fail, key=key)

    def test_a_read_gets_its_results_from_the_stubs(self):
        self.assertEqual(self.client().read({"payments": 1}).results, {"payments": 2})
        self.assertRaisesRegex(decree.Refused, r"simulate\(orders=", self.client().read, {"orders": {}})

    def test_only_the_calls_inside_simulate_are_simulated(self):
        client = self.client()
        self.simulation.__exit__()
        self.assertRaisesRegex(ValueError, "DECREE_ENDPOINTS", client.submit, {"events": {}})


class AsyncSubmissions(Submissions):
    client = bridge.Client
