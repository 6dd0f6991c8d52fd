"""Importing this module makes decree check every statement that asyncpg sends."""

from functools import partial
from typing import Any

from asyncpg.protocol import Protocol

from ._adapter import screening
from ._private import wrap_methods


def _text(_protocol: Protocol, state: Any, *_: object, **_options: object) -> str:
    return state if isinstance(state, str) else str(state.query)


# Every statement passes through one of these methods, as its first argument.
_SENDERS = "query", "bind", "bind_execute", "bind_execute_many", "copy_in", "copy_out"
wrap_methods("asyncpg", Protocol, partial(screening, _text, lambda protocol: protocol), *_SENDERS)
