"""Checks that the library does not hide gRPC stubs, which protoc also puts in a package named decree."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import decree

PROGRAM = """
from decree import Client
from decree.participant.v1 import participant_pb2
from decree.v1 import transactions_pb2
"""


class GeneratedStubs(unittest.TestCase):
    def test_stubs_and_library_import_in_either_path_order(self) -> None:
        library = str(Path(decree.__file__).resolve().parents[1])
        with tempfile.TemporaryDirectory() as stubs:
            # Only the layout of protoc's output matters here. It has no __init__.py files.
            for name in ("v1/transactions_pb2.py", "participant/v1/participant_pb2.py"):
                stub = Path(stubs, "decree", name)
                stub.parent.mkdir(parents=True)
                stub.touch()
            for path in ([stubs, library], [library, stubs]):
                with self.subTest(path=path):
                    env = {**os.environ, "PYTHONPATH": os.pathsep.join(path)}
                    run = subprocess.run([sys.executable, "-c", PROGRAM], env=env, capture_output=True, text=True)
                    self.assertEqual(run.returncode, 0, run.stderr)
