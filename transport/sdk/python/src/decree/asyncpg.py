"""Transaction blocks for asyncpg."""

from collections.abc import Callable
from typing import Any

from asyncpg import Connection

from ._errors import Refused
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
        self.connection: Any = getattr(connection, "_con", None) or connection

    def check(self) -> None:
        connection = self.connection
        if not connection.is_closed() and (connection.is_in_transaction() or connection._top_xact):
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> None:
        self.connection._top_xact = self.connection.transaction()
        self.driver = driver_for(self.connection)

    def can_reopen(self) -> bool:
        return not self.connection.is_closed()

    def guard(self) -> None:
        self.connection._protocol = _Guard(self.connection._protocol, self.screen)

    def release(self, committed: bool) -> None:
        connection = self.connection
        connection._top_xact = None
        if isinstance(connection._protocol, _Guard):
            connection._protocol = connection._protocol.unguarded

    def close(self) -> None:
        self.release(False)
        self.connection.terminate()


_stack = AsyncStack(_Adapter)

transaction, join = _stack.transaction, _stack.join
