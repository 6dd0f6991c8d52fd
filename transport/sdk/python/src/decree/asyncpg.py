"""Transaction blocks for asyncpg."""

from collections.abc import Mapping
from typing import Any

from asyncpg import Connection

from . import _asyncpg_screen  # noqa: F401
from ._drivers import unwrap_asyncpg
from ._errors import Refused
from ._private import require
from ._scope import refuse_late_task
from ._simulation import CHECK_COMMIT, IdleDriver, Simulation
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

    @classmethod
    def _simulation(cls, databases: Mapping[str, Any]) -> tuple[type[Adapter[Any]], Simulation] | None:
        return (_SimulatedAdapter, Simulation.active) if Simulation.active else None

    def check(self) -> None:
        connection = self.connection
        if connection.is_closed():
            return
        require("asyncpg", connection, "_top_xact", "_protocol")
        if connection.is_in_transaction() or connection._top_xact:
            raise Refused("the connection is already in a transaction; end that one first, or use another connection")

    def open(self) -> Any:
        self.connection._top_xact = self.connection.transaction()
        self.driver = driver_for(self.connection)

    def can_reopen(self) -> bool:
        return not self.connection.is_closed()

    def guard(self) -> None:
        self.connection._protocol._decree_screen = self.screen

    def release(self, committed: bool) -> Any:
        self.connection._top_xact = None
        if protocol := self.connection._protocol:
            protocol._decree_screen = None if committed else refuse_late_task

    def close(self) -> Any:
        self.release(False)
        self.connection.terminate()


class _SimulatedAdapter(_Adapter):
    """Uses Connection.transaction, which is a savepoint if the test has opened one too."""

    transaction: Any = None

    def check(self) -> None:
        if not self.connection._top_xact or getattr(self.connection._protocol, "_decree_simulated", False):
            super().check()

    async def open(self) -> None:
        transaction = self.connection.transaction()
        await transaction.start()
        self.transaction, self.driver, self._sql.postgres = transaction, IdleDriver(self.connection), True
        self.connection._protocol._decree_simulated = True

    async def flush(self) -> bool:
        await self.connection.execute(CHECK_COMMIT)
        return False

    async def release(self, committed: bool) -> None:
        transaction, self.transaction = self.transaction, None
        if transaction and not self.connection.is_closed():
            protocol = self.connection._protocol
            protocol._decree_screen, protocol._decree_simulated = None, False
            await (transaction.commit() if committed else transaction.rollback())
            protocol._decree_screen = None if committed else refuse_late_task

    async def close(self) -> None:
        await self.release(False)  # The test's own transaction needs the connection.


_stack = AsyncStack(_Adapter)

transaction, join = _stack.transaction, _stack.join
