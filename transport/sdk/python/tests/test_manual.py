"""Checks that the manual shows the code that these tests use."""

import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parent


class Manual(unittest.TestCase):
    def assert_shows(self, page, file):
        self.assertIn((TESTS / file).read_text(), (TESTS.parents[3] / "docs/build" / page).read_text())

    def test_shows_the_tested_fixture(self):
        self.assert_shows("python.md", "decree_fixture.py")

    def test_shows_the_tested_adapter(self):
        self.assert_shows("adapters.md", "peewee_adapter.py")
