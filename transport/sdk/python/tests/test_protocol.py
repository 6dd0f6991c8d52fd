"""Tests of the parts that need no server."""

import hashlib
import json
import socket
import unittest
from pathlib import Path

from decree._http import Node
from decree._io import IO, run
from decree._protocol import MAX_TEMPLATES, Statements, Templates, ends_transaction, is_write


class Protocol(unittest.TestCase):
    def test_fills_the_placeholders(self):
        txid = "01890a5d-ac96-774b-bcce-b302099a8057"
        sql = Statements({"dialect": "postgres", "begin": ["{txid}", "{millis} {lock}"], "lock_name": "a{txid}"}, txid)
        lock = int.from_bytes(hashlib.sha256(f"a{txid}".encode()).digest()[:8], "big", signed=True)
        self.assertEqual(sql["begin"], [f"{txid}; {0x01890A5DAC96} {lock}"])

    def test_keeps_a_bounded_number_of_templates(self):
        templates = Templates()
        for shape in range(2 * MAX_TEMPLATES):
            templates.learn(shape, None, {"template": {"id": "x"}})
        self.assertLessEqual(len(templates), MAX_TEMPLATES)

    def test_screens_match_the_shared_vectors(self) -> None:
        vectors = json.loads((Path(__file__).parents[2] / "testdata" / "sql.json").read_bytes())
        for dialect, groups in vectors.items():
            for group in ("ends", "closes_all_cursors", "harmless", "invalid"):
                for query in groups.get(group, ()):
                    with self.subTest(dialect=dialect, query=query):
                        self.assertEqual(ends_transaction(query, dialect == "postgres"), group == "ends")
                        sql = Statements({"dialect": dialect, "prepare": ["CLOSE guard"]}, "")
                        sql.allow_close_all(query)
                        want = "CLOSE ALL" if group == "closes_all_cursors" else "CLOSE guard"
                        self.assertEqual(sql["prepare"], [want])

    def test_tells_reads_from_writes(self):
        vectors = json.loads((Path(__file__).parents[2] / "testdata" / "writes.json").read_bytes())
        for postgres, reads, writes in (
            (
                True,
                ["COPY t TO STDOUT", "SELECT 1 AS update", "SELECT $$delete$$; UNLISTEN *"],
                ["/* /* */ SELECT */ TRUNCATE t"],
            ),
            (False, [r"SELECT `update`, 'it\'s; a' # delete", "SELECT 1 INTO @a"], ["/*! TRUNCATE t */"]),
        ):
            for sql in (*vectors["reads"], *reads, *vectors["writes"], *writes):
                with self.subTest(postgres=postgres, sql=sql):
                    self.assertEqual(is_write(sql, postgres), sql in vectors["writes"] + writes)


class Responses(unittest.TestCase):
    def receive(self, data):
        with socket.create_server(("127.0.0.1", 0)) as server:
            connection = run(Node(f"http://127.0.0.1:{server.getsockname()[1]}", None, IO()).connect(60))
            self.addCleanup(connection.close)
            with server.accept()[0] as peer:
                peer.sendall(data)
        return run(connection.receive()).body, connection.reusable

    def test_reads_every_framing(self):
        for data, reusable in (
            (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length:3 \r\n\r\nabc", True),
            (b"HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\na\r\n2\r\nbc\r\n0\r\nA: b\r\n\r\n", True),
            (b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc", False),
            (b"HTTP/1.0 200 OK\r\n\r\nabc", False),
        ):
            self.assertEqual(self.receive(data), (b"abc", reusable))
            for length in range(len(data) if reusable else 0):
                self.assertRaises(ConnectionError, self.receive, data[:length])

    def test_rejects_another_protocol(self):
        self.assertRaises(ConnectionError, self.receive, b"SSH-2.0\r\n\r\n")
