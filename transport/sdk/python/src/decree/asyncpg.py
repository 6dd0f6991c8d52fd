"""Transaction blocks for asyncpg."""

from collections.abc import Callable
from typing import Any

from asyncpg import Connection

from ._drivers import unwrap_asyncpg
from ._errors import Refused
from ._private import require
from ._transaction import refuse_late_task
from .adapter import Adapter, AsyncStack, driver_for

# Every statement passes through one of these methods of asyncpg's protocol, as its first argument.
_SENDERS = frozenset(("query", "bind", "bind_execute", "bind_execute_many", "copy_in", "copy_out"))


class _Guard:
    """Stands in for a connection's protocol, so that older prepared statements and cursors are screened too."""

    def __init__(self, protocol: Any, screen: Callable[[object], None]) -> None:
        self.unguarded, self.screen = protocol, screen

    def __getattr__(self, name: str) -> Any:
        member = getattr(self.unguarded, name)
        if name not in _SENDERS:
            return member

        def send(*args: Any, **options: Any) -> Any:
            statement = args[0] if args else options.get("state")
            if not isinstance(statement, str | bytes):
                require("asyncpg", statement, "query")
            self.screen(getattr(statement, "query", statement))
            return member(*args, **options)

        return send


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
        require("asyncpg", connection._protocol, *_SENDERS)
        if connection.is_in_transaction() or connection._top_xact:
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> None:
        self.connection._top_xact = self.connection.transaction()
        self.driver = driver_for(self.connection)

    def can_reopen(self) -> bool:
        return not self.connection.is_closed()

    def guard(self) -> None:
        self.set_screen(self.screen)

    def set_screen(self, screen: Callable[[object], None] | None) -> None:
        protocol = getattr(self.connection._protocol, "unguarded", self.connection._protocol)
        self.connection._protocol = _Guard(protocol, screen) if screen and protocol else protocol

    def release(self, committed: bool) -> None:
        self.connection._top_xact = None
        self.set_screen(None if committed or self.connection.is_closed() else self.screen_after_failure)

    def screen_after_failure(self, _sql: object) -> None:
        """Keeps the block's remaining tasks off the connection until other code uses it."""
        refuse_late_task()
        self.set_screen(None)

    def close(self) -> None:
        self.connection._top_xact = None
        self.set_screen(None)
        self.connection.terminate()


_stack = AsyncStack(_Adapter)

transaction, join = _stack.transaction, _stack.join
