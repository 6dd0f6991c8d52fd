"""Transaction blocks for asyncpg."""

from typing import Any

from asyncpg import Connection

from . import _asyncpg_screen  # noqa: F401
from ._drivers import unwrap_asyncpg
from ._errors import Refused
from ._private import require
from ._scope import refuse_late_task
from .adapter import Adapter, AsyncStack, driver_for


class _Adapter(Adapter[Any]):
    def __init__(self, connection: Any) -> None:
        if not isinstance(connection, Connection):
            raise TypeError(
                f"expected an asyncpg connection, not {type(connection).__name__}; "
                "take one from a pool with `async with pool.acquire()`"
            )
        # A pool's proxy forgets its connection when that closes.
        self.connection: Any = unwrap_asyncpg(connection)

    def check(self) -> None:
        connection = self.connection
        if connection.is_closed():
            return
        require("asyncpg", connection, "_top_xact", "_protocol")
        if connection.is_in_transaction() or connection._top_xact:
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> None:
        self.connection._top_xact = self.connection.transaction()
        self.driver = driver_for(self.connection)

    def can_reopen(self) -> bool:
        return not self.connection.is_closed()

    def guard(self) -> None:
        self.connection._protocol._decree_screen = self.screen

    def release(self, committed: bool) -> None:
        self.connection._top_xact = None
        if protocol := self.connection._protocol:
            protocol._decree_screen = None if committed else refuse_late_task

    def close(self) -> None:
        self.release(False)
        self.connection.terminate()


_stack = AsyncStack(_Adapter)

transaction, join = _stack.transaction, _stack.join
