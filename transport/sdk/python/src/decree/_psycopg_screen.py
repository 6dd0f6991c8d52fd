"""Importing this module makes decree check every statement that psycopg sends."""

from functools import partial

from psycopg.cursor import BaseCursor  # type: ignore[attr-defined]

from ._adapter import screening
from ._drivers import psycopg_text
from ._private import wrap_methods

# Every cursor calls one of these with each statement, once it has the connection's lock.
_screened = partial(screening, psycopg_text, lambda cursor: cursor.connection)
wrap_methods("psycopg", BaseCursor, _screened, "_start_query", "_start_copy_gen")
