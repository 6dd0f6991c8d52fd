"""Runs the test suite of a Django project that has adopted decree, without a cluster."""

import os
import subprocess
import sys
import unittest
from pathlib import Path

PROJECT = Path(__file__).resolve().parent / "django_project"


class Suites(unittest.TestCase):
    def check(self, command, summary):
        env = {name: value for name, value in os.environ.items() if not name.startswith("DECREE_")}
        env["DJANGO_SETTINGS_MODULE"] = "shop"
        done = subprocess.run([sys.executable, "-m", *command], cwd=PROJECT, env=env, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn(summary, done.stdout + done.stderr)

    def test_passes_with_the_runner_of_django(self):
        self.check(["django", "test", "--noinput", "suite"], "Ran 11 tests")

    def test_passes_with_pytest_django(self):
        self.check(["pytest", "-p", "no:cacheprovider", "suite.py"], "12 passed")
