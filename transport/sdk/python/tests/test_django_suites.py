"""Runs the test suites of two Django projects: one without a cluster, and one with plugins."""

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
        self.check(["django", "test", "--noinput", "suite"], "Ran 16 tests")

    def test_passes_with_pytest_django(self):
        self.check(["pytest", "-p", "no:cacheprovider", "suite.py"], "17 passed")


class Plugins(unittest.TestCase):
    def test_plugins_see_the_same_in_a_block_as_in_atomic(self):
        # Django's settings and the plugins' patches are global, so these tests need their own process.
        command = [sys.executable, "-m", "unittest", "django_plugins.parity"]
        done = subprocess.run(command, cwd=PROJECT.parent, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
