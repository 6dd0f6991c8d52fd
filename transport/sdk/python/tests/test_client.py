"""Tests of the client: against scripted nodes for failures, and against decree dev for the rest.

DECREE_BIN names the decree binary.
"""

import asyncio
import json
import os
import pickle
import shutil
import socket
import subprocess
import tempfile
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

import bridge
from decree_fixture import DECREE

import decree
from decree._messages import encode

COMMITTED = 200, {"outcome": "committed", "txid": "t", "results": {"a": 1}}
BEGUN = 200, {"txid": "t", "join": "t.secret", "template": {"id": "t1"}}
DROP, HANG = "drop", "hang"
# The client gives up at once, because the wait exceeds its patience.
LOST = 504, {"reason": "OUTCOME_UNKNOWN"}, "3600"


def aborted(retry, **fields):
    reason = {"code": "vote", "participant": "a", "detail": "sold out", "retry": retry, **fields}
    return 200, {"outcome": "aborted", "txid": "t", "reason": reason}


def rejection(status, reason):
    return status, {"reason": reason, "message": reason.lower()}


def prepare_card(tx):
    tx.prepare("card", {})


def setUpModule():
    env = {name: value for name, value in os.environ.items() if not name.startswith("DECREE_")}
    patch = mock.patch.dict(os.environ, env, clear=True)
    patch.start()
    unittest.addModuleCleanup(patch.stop)


class EncodingTest(unittest.TestCase):
    def test_a_decimal_keeps_its_digits(self):
        body = {"price": Decimal("10.50"), "fee": [Decimal("0.0000001")], "note": "10.50"}
        self.assertEqual(encode(body), b'{"price":10.50,"fee":[0.0000001],"note":"10.50"}')
        self.assertRaises(ValueError, encode, {"price": Decimal("NaN")})
        self.assertRaises(TypeError, encode, {"price": object()})


class Node(ThreadingHTTPServer):
    """A server that gives the scripted responses in order, and then repeats the last one."""

    def __init__(self, script):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.follower, self.headers = False, []
        self.script, self.bodies, self.sockets = list(script), [], []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self):
        super().setup()
        self.server.sockets.append(self.connection)

    def do_POST(self):
        node = self.server
        node.bodies.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        node.headers.append(self.headers)
        step = node.script.pop(0) if len(node.script) > 1 else node.script[0]
        if step in (DROP, HANG):
            if step == HANG:
                self.rfile.read()  # This returns when the client gives up.
            self.close_connection = True
            return
        status, body, *retry_after = step
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        for seconds in retry_after:
            self.send_header("Retry-After", seconds)
        if node.follower:
            self.send_header("Decree-Follower", "true")
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        pass


class Clock:
    """Virtual time, which passes only while the client sleeps."""

    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds


class ScriptedNodes(unittest.TestCase):
    def setUp(self):
        self.clock = Clock()
        self.enterContext(mock.patch.multiple("time", monotonic=self.clock.monotonic, sleep=self.clock.sleep))

    def node(self, *script):
        node = self.enterContext(Node(script))
        threading.Thread(target=node.serve_forever, args=[0.01]).start()
        self.addCleanup(node.shutdown)
        return node

    def dead_url(self):
        # The port stays bound, so that no other program can take it.
        reserved = self.enterContext(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        return f"http://127.0.0.1:{reserved.getsockname()[1]}"

    def client(self, *nodes, **options):
        return self.enterContext(decree.Client([getattr(node, "url", node) for node in nodes], **options))

    def test_a_joined_block_appends_only_after_its_first_branch(self):
        node = self.node((200, {"branch": 1}))
        header = "01890a5d-ac96-774b-bcce-b302099a8057.0123456789abcdef"
        with decree.psycopg.join(header, client=self.client(node)) as tx:
            tx.add("events", 1)
            tx.add("events", 2)
        self.assertEqual([headers["Decree-Append"] for headers in node.headers], ["false", "true"])

    def test_fails_over_with_the_same_txid_and_remembers_the_node(self):
        failing = [self.node(step) for step in (DROP, rejection(503, "NOT_LEADER"), (502, b"<html>"), (200, b"?"))]
        good = self.node(COMMITTED)
        client = self.client(self.dead_url(), *failing, good)
        self.assertEqual(client.submit({"a": {}}).results, {"a": 1})
        client.submit({"a": {}})
        self.assertEqual([node.bodies for node in failing], [good.bodies[:1]] * 4)
        self.assertEqual(uuid.UUID(good.bodies[0]["txid"]).version, 7)

    def test_finds_the_leader_and_skips_a_node_that_failed(self):
        nodes = _, first, second = self.node(DROP), self.node(COMMITTED), self.node(COMMITTED)
        client = self.client(*nodes)
        for leader, counts in ((second, [1, 1, 2]), (first, [1, 3, 3])):
            first.follower, second.follower = leader is second, leader is first
            for _ in range(3):
                client.submit({"a": {}})
            self.assertEqual([len(node.bodies) for node in nodes], counts)

    def test_a_repeated_enlist_keeps_its_call_id(self):
        node = self.node(*[BEGUN, DROP, (200, {}), COMMITTED] * 2)
        client = self.client(node)
        for key in ("order-1", "order-2"):
            decree.psycopg.transaction(client=client).run(prepare_card, key=key)
        self.assertEqual(node.headers[1]["Decree-Call-Id"], node.headers[2]["Decree-Call-Id"])
        self.assertNotEqual(node.headers[1]["Decree-Call-Id"], node.headers[5]["Decree-Call-Id"])
        self.assertEqual(node.headers[3]["Grpc-Timeout"], "9000m")

    def test_a_rejection_after_a_lost_commit_is_not_taken_for_an_abort(self):
        def run(*later):
            node = self.node(BEGUN, DROP, rejection(404, "UNKNOWN_PARTICIPANT"), *later)
            return decree.psycopg.transaction(client=self.client(node)).run(lambda _: None)

        self.assertEqual(run(rejection(409, "TRANSACTION_COMMITTED"), COMMITTED).results, {"a": 1})
        self.assertRaises(decree.Rejected, run, aborted(False))
        self.assertRaises(decree.Unknown, run, DROP)

    def test_a_commit_by_another_caller_is_unknown(self):
        sealed, committed = rejection(409, "SEALED"), rejection(409, "TRANSACTION_COMMITTED")
        invalid = rejection(400, "INVALID_REQUEST")
        for script in ([sealed], [DROP, sealed], [invalid, committed], [DROP, invalid, committed, sealed]):
            block = decree.psycopg.transaction(client=self.client(self.node(BEGUN, *script)))
            self.assertRaises(decree.Unknown, block.run, lambda _: None)

    def test_a_block_is_not_rerun_if_a_last_branch_may_have_taken_effect(self):
        class DatabaseError(Exception):
            sqlstate = "40001"

        def check(work, calls, abort, runs):
            def conflict(tx):
                work(tx)
                raise DatabaseError

            node = self.node(*[BEGUN, *[(200, {})] * calls, abort] * 2)
            with self.assertRaises(decree.Aborted if runs == 1 else DatabaseError) as caught:
                decree.psycopg.transaction(client=self.client(node)).run(conflict, key="order-1", attempts=2)
            self.assertEqual(len(node.bodies), runs * (calls + 2))
            if runs == 1:
                self.assertEqual((caught.exception.no_rerun, caught.exception.retry), (True, False))
                self.assertIsInstance(caught.exception.__cause__, DatabaseError)
                self.assertIn("prepare_last", str(caught.exception))

        check(prepare_card, 1, aborted(False, code="client", no_rerun=True), runs=1)
        check(prepare_card, 1, aborted(False, code="client", detail="the application raised DatabaseError"), runs=2)
        check(prepare_card, 1, LOST, runs=1)
        check(lambda tx: tx.header, 0, LOST, runs=1)
        check(lambda tx: tx.add("card", {}), 0, LOST, runs=2)

    def test_an_abort_has_the_values_of_the_no_vote_but_does_not_print_them(self):
        values = {"secret": "pi_secret"}
        declined, failed = aborted(False, values=values), (409, {"reason": "TRANSACTION_ABORTED", "values": values})

        def join(client):
            with decree.psycopg.join(f"{uuid.uuid4()}.0123456789abcdef", client=client) as tx:
                prepare_card(tx)

        for call, *script in (
            (lambda client: client.submit({"card": {}}), declined),
            (lambda client: decree.psycopg.transaction(client=client).run(lambda _: None), BEGUN, declined),
            (lambda client: decree.psycopg.transaction(client=client).run(prepare_card), BEGUN, failed, LOST),
            (join, failed, aborted(False)),
        ):
            with self.assertRaises(decree.Aborted) as caught:
                call(self.client(self.node(*script)))
            error = caught.exception
            self.assertEqual(pickle.loads(pickle.dumps(error)).values, values)
            self.assertNotIn("pi_secret", f"{error} {error!r} {error.args} {error.__context__!r}")
        self.assertEqual(self.client(self.node(declined)).inquire_key("order-1").values, values)

    def test_leaves_a_silent_node(self):
        client = self.client(self.node(HANG), self.node(COMMITTED), request_timeout=0.2)
        self.assertEqual(client.submit({"a": {}}).txid, "t")

    def test_gives_up_as_unavailable_if_the_request_never_ran(self):
        client = self.client(self.dead_url(), self.node(rejection(503, "NOT_LEADER")), patience=20)
        self.assertRaises(decree.Unavailable, client.submit, {"a": {}})
        self.assertTrue(19 <= self.clock.now <= 20, self.clock.now)

    def test_gives_up_as_unknown_if_the_request_may_have_run(self):
        for first in (DROP, rejection(504, "OUTCOME_UNKNOWN"), rejection(500, "INTERNAL")):
            for later in (rejection(503, "NOT_LEADER"), rejection(401, "UNAUTHENTICATED")):
                node = self.node(first, later)
                with self.subTest(first=first, later=later):
                    with self.assertRaises(decree.Unknown) as caught:
                        self.client(node).submit({"a": {}})
                    self.assertEqual(caught.exception.txid, node.bodies[0]["txid"])

    def test_waits_for_retry_after(self):
        self.client(self.node((*rejection(429, "BUSY"), "7"), COMMITTED)).submit({"a": {}})
        self.assertEqual(self.clock.now, 7)

    def test_backs_off_from_an_overloaded_participant_and_reports_busy(self):
        busy = 429, {"reason": "BUSY", "retry_after": "100ms", "participant": "a"}, "1"
        other = self.node(COMMITTED)
        with (
            mock.patch("random.uniform", lambda _, most: most / 2),
            mock.patch("time.sleep", side_effect=self.clock.sleep) as sleep,
            self.assertRaises(decree.Unavailable) as caught,
        ):
            self.client(self.node(busy), other).submit({"a": {}})
        pauses = [round(call.args[0], 3) for call in sleep.call_args_list]
        self.assertEqual(pauses[:7], [0.15, 0.2, 0.3, 0.5, 0.9, 1.1, 1.1])
        self.assertGreaterEqual(min(pauses), 0.1)
        self.assertEqual((caught.exception.busy, other.bodies), (True, []))

    def test_a_refused_branch_ends_the_attempt(self):
        busy = 429, {"reason": "BUSY", "retry_after": "3s", "participant": "card"}
        node = self.node(*[BEGUN, busy, aborted(False)] * 2)
        with self.assertRaises(decree.Aborted) as caught:
            decree.psycopg.transaction(client=self.client(node)).run(prepare_card, attempts=2)
        self.assertEqual((caught.exception.code, caught.exception.participant), ("refused", "card"))
        self.assertEqual(len(node.bodies), 6)
        self.assertGreater(self.clock.now, 3)

    def test_waits_before_it_leaves_a_busy_node(self):
        busy = self.node((429, {"reason": "BUSY", "retry_after": "1m0.5s"}))
        self.client(busy, self.node(COMMITTED), patience=300).submit({"a": {}})
        self.assertGreater(self.clock.now, 60.5)

    def test_does_not_repeat_a_rejected_request(self):
        node = self.node(rejection(404, "UNKNOWN_PARTICIPANT"))
        with self.assertRaises(decree.Rejected) as caught:
            self.client(node).submit({"a": {}})
        self.assertEqual((caught.exception.reason, len(node.bodies)), ("UNKNOWN_PARTICIPANT", 1))

    def test_repeats_only_retryable_aborts_and_uses_a_new_txid(self):
        for retry, runs in ((True, 3), (False, 1)):
            node = self.node(aborted(retry))
            with self.assertRaises(decree.Aborted) as caught:
                self.client(node).submit({"a": {}})
            self.assertEqual(len({body["txid"] for body in node.bodies}), runs)
            self.assertEqual(vars(pickle.loads(pickle.dumps(caught.exception))), vars(caught.exception))

    def test_damage_is_neither_success_nor_retried(self):
        for _, answer in (COMMITTED, aborted(True)):
            node = self.node((200, answer | {"damage": "heuristic-hazard"}))
            with self.assertRaises(decree.Damaged) as caught:
                self.client(node).submit({"a": {}})
            self.assertEqual((caught.exception.outcome, len(node.bodies)), (answer["outcome"], 1))

    def test_reports_participants_that_have_not_acknowledged(self):
        node = self.node((200, COMMITTED[1] | {"owed": ["a"]}))
        self.assertEqual(self.client(node).submit({"a": {}}).owed, ("a",))

    def test_reuses_a_connection_until_the_node_closes_it_or_the_process_forks(self):
        node = self.node(COMMITTED)
        client = self.client(node)
        for _ in range(3):
            client.submit({"a": {}})
        self.assertEqual(len(node.sockets), 1)
        node.sockets[0].shutdown(socket.SHUT_RDWR)
        client.submit({"a": {}})
        self.assertEqual(len(node.sockets), 2)
        with mock.patch("os.getpid", return_value=-1):
            client.submit({"a": {}})
        self.assertEqual(len(node.sockets), 3)

    def test_waits_for_a_key_in_progress_within_its_patience(self):
        busy = *rejection(409, "KEY_IN_PROGRESS"), "1"
        node = self.node(busy, busy, (200, COMMITTED[1] | {"replayed": True, "value": 7}))
        result = decree.psycopg.transaction(client=self.client(node)).run(self.fail, key="k")
        self.assertEqual((result.value, result.replayed, node.bodies), (7, True, node.bodies[:1] * 3))
        with self.assertRaises(decree.Rejected) as caught:
            decree.psycopg.transaction(client=self.client(self.node(busy))).run(self.fail, key="k")
        self.assertEqual(caught.exception.reason, "KEY_IN_PROGRESS")

    def test_read_is_retried_until_it_succeeds(self):
        answer = {"position": 7, "results": {"a": {"sum": []}}, "damaged": ["t"]}
        node = self.node(DROP, rejection(503, "NOT_LEADER"), rejection(503, "READ_UNAVAILABLE"), (200, answer))
        result = self.client(node).read({"a": {"name": "sum"}}, timeout=2)
        self.assertEqual(result, decree.ReadResult(7, {"a": {"sum": []}}, ("t",)))
        body = {"branches": [{"participant": "a", "json": {"name": "sum"}}], "timeout": "2.000s"}
        self.assertEqual(node.bodies, [body] * 4)

    def test_read_is_never_unknown(self):
        with self.assertRaisesRegex(decree.Unavailable, "read_unavailable"):
            self.client(self.node(DROP, rejection(503, "READ_UNAVAILABLE")), patience=5).read({"a": {}}, timeout=1)

    def test_rejected_read_is_not_retried(self):
        for step, reason, message in (
            (rejection(400, "READ_REJECTED"), "READ_REJECTED", "read_rejected"),
            (rejection(404, "UNKNOWN_PARTICIPANT"), "UNKNOWN_PARTICIPANT", "unknown_participant"),
        ):
            node = self.node(step)
            with self.subTest(step), self.assertRaisesRegex(decree.Rejected, message) as caught:
                self.client(node).read({"a": {}})
            self.assertEqual((caught.exception.reason, len(node.bodies)), (reason, 1))

    def test_abort_by_key_succeeds_only_on_a_confirmed_abort(self):
        damaged = 200, aborted(False)[1] | {"damage": "heuristic-commit"}
        for response, error in (
            (rejection(404, "NO_SUCH_METHOD"), decree.Rejected),
            (rejection(409, "KEYS_LOST"), decree.Unknown),
            (rejection(503, "NOT_LEADER"), decree.Unknown),
            ((200, {"outcome": "undecided"}), decree.Unknown),
            (damaged, decree.Damaged),
        ):
            with self.subTest(response=response), self.assertRaises(error):
                self.client(self.node(response)).abort_key("k")

    def test_rejects_bad_settings(self):
        url = self.dead_url()
        for endpoints, options in ((None, {}), (url[7:], {}), (url, {"token": "t"}), (url, {"patience": 0})):
            with self.subTest(endpoints=endpoints, options=options), self.assertRaises(ValueError):
                decree.Client(endpoints, **options)
        self.assertRaises(ValueError, self.client(url).submit, {"a": {}}, key="")
        self.assertRaises(ValueError, self.client(url).read, {"a": {}}, timeout=0)


class SecuredCluster(unittest.TestCase):
    Client, block = decree.Client, staticmethod(decree.psycopg.transaction)

    @classmethod
    def setUpClass(cls):
        command = [DECREE, "dev", "--port", "0", "--tls", "-o", "json"]
        dev = cls.enterClassContext(subprocess.Popen(command, stdout=subprocess.PIPE))
        cls.addClassCleanup(dev.terminate)
        cls.dev = json.loads(dev.stdout.readline())
        cls.urls = [f"https://{node['http']}" for node in cls.dev["nodes"]]

    def client(self, **options):
        return self.enterContext(self.Client(self.urls, ca=self.dev["ca"], **options))

    def add(self, client, account, amount=1, **options):
        ops = [{"op": "add", "key": account, "amount": amount, "min": 0}, {"op": "get", "key": account}]
        return client.submit({"bank-a": {"ops": ops}}, **options)

    def test_certificate_from_the_environment(self):
        env = {"ENDPOINTS": ",".join(self.urls), "CA": self.dev["ca"]}
        env |= {"CERT": self.dev["certificate"], "KEY": self.dev["key"]}
        with mock.patch.dict(os.environ, {f"DECREE_{k}": v for k, v in env.items()}), self.Client() as client:
            self.assertEqual(self.add(client, "cert").results, {"bank-a": {"cert": "1"}})

    def test_pem_text_and_the_addresses_of_the_command_line(self):
        ca, cert, key = (Path(self.dev[name]).read_text() for name in ("ca", "certificate", "key"))
        self.enterContext(mock.patch.dict(os.environ, DECREE_ENDPOINTS=", ".join(n["grpc"] for n in self.dev["nodes"])))
        with self.Client(ca=ca, cert=cert, key=key) as client:
            self.assertEqual(self.add(client, "text").results, {"bank-a": {"text": "1"}})

    def test_token_file_is_read_again(self):
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "token")
        file.write_text("wrong")
        client = self.client(token_file=file)
        with self.assertRaises(decree.Rejected) as caught:
            self.add(client, "token")
        self.assertEqual(caught.exception.reason, "UNAUTHENTICATED")
        file.write_text(self.dev["token"] + "\n")
        self.assertEqual(self.add(client, "token").results, {"bank-a": {"token": "1"}})

    def test_does_not_trust_an_unknown_authority(self):
        with self.assertRaisesRegex(decree.Unavailable, "CERTIFICATE_VERIFY_FAILED"):
            self.add(self.Client(self.urls, token=self.dev["token"]), "untrusted")

    def foreign_files(self):
        """Returns an authority, a certificate and a key that the cluster does not know."""
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for command in (["ca"], ["issue", "client", "web"]):
            subprocess.run([DECREE, "cert", *command, "--dir", directory], check=True, capture_output=True)
        return [directory / name for name in ("ca.pem", "client-web.pem", "client-web.key")]

    def test_a_rejected_certificate_is_not_an_unknown_outcome(self):
        _, cert, key = self.foreign_files()
        client = self.client(cert=cert, key=key)
        # The node closes the connection while the larger request is still being sent.
        for size in (1, 8_000_000):
            with (
                mock.patch("decree._cluster.backoff", return_value=3600),  # Each node is tried once.
                self.assertRaisesRegex(decree.Unavailable, "handshake failed.*check that cert"),
            ):
                client.submit({"bank-a": "x" * size})

    def test_new_connections_use_the_last_good_files(self):
        ca, cert, key = self.foreign_files()
        foreign = cert.read_text()
        client = self.enterContext(self.Client(self.urls, ca=ca, cert=cert, key=key))
        self.assertRaisesRegex(decree.Unavailable, "check that ca", self.add, client, "renewed")
        for name, file in (("ca", ca), ("certificate", cert), ("key", key)):
            shutil.copy(self.dev[name], file)
        self.add(client, "renewed")
        for damage in (lambda: cert.write_text(foreign), lambda: cert.write_text(foreign[:200]), cert.unlink):
            damage()
            client.close()
            with self.assertLogs("decree", "WARNING"):
                result = self.add(client, "renewed")
        self.assertEqual(result.results, {"bank-a": {"renewed": "4"}})

    def test_key_is_replayed_and_abort_has_its_reason(self):
        client = self.client(token=self.dev["token"])
        first, second = (self.add(client, "keyed", key="k") for _ in range(2))
        self.assertEqual((second.txid, second.results, second.replayed), (first.txid, first.results, True))
        with self.assertRaises(decree.Aborted) as caught:
            self.add(client, "keyed", -5)
        error = caught.exception
        self.assertEqual((error.code, error.participant, error.retry), ("vote", "bank-a", False))

    def test_abort_and_inquire_by_key(self):
        client = self.client(token=self.dev["token"])
        client.abort_key("late", reason="gave up")
        with self.assertRaisesRegex(decree.Aborted, "gave up"):
            self.add(client, "final", key="late")
        self.assertEqual(client.inquire_key("late"), decree.KeyOutcome("aborted"))
        with self.assertRaisesRegex(decree.Aborted, "gave up"):
            self.block(client=client).run(self.fail, key="late")
        paid = self.add(client, "final", key="paid")
        outcome = client.inquire_key("paid")
        self.assertEqual((outcome.outcome, outcome.result.txid), ("committed", paid.txid))
        self.assertEqual(outcome.result.results, {"bank-a": {"final": "1"}})
        with self.assertRaises(decree.Rejected) as caught:
            client.abort_key("paid")
        self.assertEqual(caught.exception.reason, "TRANSACTION_COMMITTED")

    def test_threads_get_their_own_responses(self):
        client, accounts = self.client(token=self.dev["token"]), [f"thread-{i}" for i in range(40)]
        with ThreadPoolExecutor(8) as pool:
            results = [result.results["bank-a"] for result in pool.map(lambda a: self.add(client, a), accounts)]
        self.assertEqual(results, [{account: "1"} for account in accounts])


class SecuredClusterWithAsyncio(bridge.InLoop, SecuredCluster):
    Client = bridge.Client

    def block(self, **options):
        return bridge.Block(decree.psycopg.async_transaction(**options))

    def test_threads_get_their_own_responses(self):
        client, accounts = self.client(token=self.dev["token"]), [f"thread-{i}" for i in range(40)]

        def in_new_loop(batch):
            return bridge.run(bridge.in_tasks, lambda a: self.add(client, a).results["bank-a"], batch)

        with ThreadPoolExecutor(2) as pool:
            results = list(pool.map(in_new_loop, [accounts[i : i + 10] for i in range(0, 40, 10)]))
        self.assertEqual([result for batch in results for result in batch], [{account: "1"} for account in accounts])


class NodesInTheSameLoop(unittest.IsolatedAsyncioTestCase):
    """A client that blocked the loop would never get a response from these nodes."""

    async def node(self, respond):
        async def serve(reader, writer):
            with closing(writer):
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(head.rpartition(b" ")[2]))
                await respond(reader, writer)

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        self.addCleanup(server.close)
        return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def test_sends_a_large_request_past_a_dead_a_silent_and_a_busy_node(self):
        async def trickle(_, writer):
            status, body = responses.pop(0)
            for byte in f"HTTP/1.0 {status}\r\n\r\n{json.dumps(body)}".encode():
                writer.write(bytes([byte]))
                await asyncio.sleep(0)

        responses, dead = [rejection(429, "BUSY"), COMMITTED], self.enterContext(socket.socket())
        dead.bind(("127.0.0.1", 0))
        silent = await self.node(lambda reader, _: reader.read())
        urls = [f"http://127.0.0.1:{dead.getsockname()[1]}", silent, await self.node(trickle)]
        self.enterContext(mock.patch("time.sleep", side_effect=AssertionError))
        async with decree.AsyncClient(urls, request_timeout=1) as client:
            self.assertEqual((await client.submit({"a": "x" * 8_000_000})).txid, "t")

    async def test_a_cancelled_submit_has_an_unknown_outcome(self):
        async def cancel(reader, _):
            task.cancel()
            await reader.read()

        async def submit():
            try:
                await client.submit({"a": {}})
            except asyncio.CancelledError as error:
                return decree.outcome_of(error)

        client = decree.AsyncClient(await self.node(cancel))
        task = asyncio.create_task(submit())
        self.assertEqual(await task, "unknown")
