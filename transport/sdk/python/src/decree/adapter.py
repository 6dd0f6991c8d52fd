"""The interface for adding a stack. docs/build/adapters.md builds an adapter with it."""

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any

from ._adapter import Adapter
from ._block import AsyncBlock, Block
from ._client import AsyncClient, Client
from ._drivers import driver_for
from ._protocol import settings
from ._scope import check_write
from ._transaction import AsyncTransaction, Transaction

__all__ = ["Adapter", "AsyncStack", "Stack", "check_write", "driver_for"]


class _Stack[T]:
    def __init__(self, adapter: type[Adapter[T]]) -> None:
        self._adapter = adapter


class Stack[T](_Stack[T]):
    """The functions that applications call, for an adapter whose methods block."""

    _block: type[Block[Any]] = Block

    def transaction(
        self,
        /,
        *,
        client: Client | None = None,
        timeout: float = 30,
        isolation: str | None = None,
        lock_timeout: float | None = None,
        labels: Mapping[str, object] | T | None = None,
        **databases: T,
    ) -> Block[T]:
        """Returns a block that commits in all databases or in none. The other keywords name the participants.

        The timeouts are in seconds. isolation is "read committed", "repeatable read" or "serializable".
        labels is a mapping of the first labels; see Transaction.label.
        """
        return self._block(self._adapter, databases, client, settings(isolation, lock_timeout), timeout, labels=labels)

    def join(
        self,
        header: str | None,
        /,
        *,
        client: Client | None = None,
        isolation: str | None = None,
        lock_timeout: float | None = None,
        labels: Mapping[str, object] | T | None = None,
        **databases: T,
    ) -> AbstractContextManager[Transaction]:
        """Returns a block that prepares its work as part of the calling service's transaction."""
        return self._block(
            self._adapter, databases, client, settings(isolation, lock_timeout), header=header or "", labels=labels
        )


class AsyncStack[T](_Stack[T]):
    """The functions that applications call, for an adapter of an asyncio driver."""

    def transaction(
        self,
        /,
        *,
        client: AsyncClient | None = None,
        timeout: float = 30,
        isolation: str | None = None,
        lock_timeout: float | None = None,
        labels: Mapping[str, object] | T | None = None,
        **databases: T,
    ) -> AsyncBlock[T]:
        """Returns a block for `async with` that commits in all databases or in none. See Stack.transaction."""
        return AsyncBlock(self._adapter, databases, client, settings(isolation, lock_timeout), timeout, labels=labels)

    def join(
        self,
        header: str | None,
        /,
        *,
        client: AsyncClient | None = None,
        isolation: str | None = None,
        lock_timeout: float | None = None,
        labels: Mapping[str, object] | T | None = None,
        **databases: T,
    ) -> AbstractAsyncContextManager[AsyncTransaction]:
        """Returns a block for `async with` that prepares its work as part of the calling service's transaction."""
        return AsyncBlock(
            self._adapter, databases, client, settings(isolation, lock_timeout), header=header or "", labels=labels
        )
