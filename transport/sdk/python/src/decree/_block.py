"""The transaction block that all stacks share: how it begins, and when it runs again."""

import functools
import inspect
import json
import os
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from types import TracebackType
from typing import Any

from ._adapter import Adapter
from ._attempt import Attempt
from ._begin import Begin, TaskBegin, ThreadBegin
from ._client import AsyncClient, Client
from ._cluster import Cluster, backoff, busy_pause
from ._errors import Aborted, Error, Refused, record_outcome
from ._fastapi_exit import end_before_response
from ._io import run
from ._labels import as_text, labels_field
from ._messages import Result, identify, result_of
from ._protocol import JSON, rejected_with
from ._scope import refuse_separate
from ._transaction import AsyncTransaction, BaseTransaction, Transaction

#: The HTTP header that carries Transaction.header to another service.
HEADER = "Decree-Transaction"
# A cancelled block waits this many seconds for the response to :begin, so that it can abort and free its key.
BEGIN_GRACE = 1.0
INSTEAD_OF_NESTING = (
    "name its databases in the outer block and replace it with a savepoint, such as transaction.atomic() or "
    "session.begin_nested(), or use join(tx.header, ...) for databases that the outer block does not name"
)


# The default clients, by class and DECREE_ENDPOINTS. A test suite may start several clusters, one after the other.
_clients: dict[tuple[type[Cluster], str | None], Cluster] = {}


class BaseBlock[T, X: BaseTransaction]:
    """The protocol of a block. Its subclasses add the synchronous and the asynchronous API."""

    _client_class: type[Cluster]
    _transaction_class: type[X]
    _begin_class: type[Begin]

    def __init__(
        self,
        adapter: type[Adapter[T]],
        databases: Mapping[str, T],
        client: Cluster | None,
        settings: dict[str, str],
        timeout: float = 30,
        header: str | None = None,
        labels: Any = None,
    ) -> None:
        """With a header, the block joins another service's transaction."""
        if labels is not None and not isinstance(labels, Mapping):  # The keyword is also a valid name of a participant.
            databases, labels = {**databases, "labels": labels}, None
        if "key" in databases and header is None:
            raise Refused("a with statement cannot be skipped for a committed key; use .run(function, key=...)")
        if isinstance(databases.get("attempts"), int):
            raise TypeError("a with statement cannot be repeated; use .run(function, attempts=...)")
        if isinstance(client, Cluster) and not isinstance(client, self._client_class):
            raise TypeError(f"this block needs a decree.{self._client_class.__name__}, not {type(client).__name__}")
        self._adapter, self._databases, self._client, self._timeout = adapter, databases, client, timeout
        self._settings, self._header, self._labels = settings, header, as_text(labels)
        self._request: JSON = {"timeout": f"{timeout:.3f}s", "external": list(databases), **settings}
        # Blocks with the same shape share a template.
        self._shape = (*databases, *settings.items())
        self._entered: Attempt[X] | None = None

    async def _resources(self, txid: str = "") -> tuple[Mapping[str, Adapter[T]], Cluster]:
        """Returns the adapters and the client for one attempt. txid is the transaction that it joins."""
        refuse_separate("a nested block", INSTEAD_OF_NESTING, txid)
        kind = self._client_class
        if simulated := self._adapter._simulation(self._databases):
            adapter, simulation = simulated
            return await checked(adapter, self._databases), kind._simulated(simulation)
        adapters = await checked(self._adapter, self._databases)
        name = kind, os.environ.get("DECREE_ENDPOINTS")
        return adapters, self._client or _clients.get(name) or _clients.setdefault(name, await kind._io.offload(kind))

    async def _start(self, key: str | None, may_retry: bool = False, wait: bool = False) -> Attempt[X] | Result | None:
        """Returns an attempt with open branches, or the result of a committed key.

        If may_retry is true, it returns None after a retryable failure.
        """
        interruptions: list[BaseException] = []
        try:
            adapters, client = await self._resources()
            begun = await self._begin(client, key, wait, interruptions)
        except BaseException as error:
            if isinstance(error, Exception) and not interruptions:
                raise
            begun = None
            interruptions.append(error)
        if not isinstance(begun, tuple):
            for interruption in interruptions:
                record_outcome(interruption, begun.txid if begun else "", "committed" if begun else "aborted")
                raise interruption
            return begun
        tx, statements = begun
        attempt = Attempt(tx, adapters, interruptions, self._timeout)
        try:
            await attempt.start(statements)
            return attempt
        except Exception:
            client._templates.pop(self._shape, None)
            if not attempt.restartable and not (attempt.retryable and may_retry):
                raise
        if tx._refusal():
            await self._pause(1, attempt)
        return await self._start(key, may_retry, wait=True) if attempt.restartable else None

    async def _begin(
        self, client: Cluster, key: str | None, wait: bool, interruptions: list[BaseException]
    ) -> tuple[X, list[JSON]] | Result:
        """Returns the transaction with the statements of its branches, or the result of a committed key."""
        request: JSON = identify(key) | self._request | labels_field(self._labels) | {"secret": os.urandom(16).hex()}
        if template := None if wait else client._templates.get(self._shape):
            request["template"] = template.id
        begin = None
        if template and key is None and not client._recently_busy():
            begin = self._begin_class(client, request | {"started": True}, self._shape, template)
        if begin and await begin.send():
            tx = self._transaction_class(client, request["txid"], f"{request['txid']}.{request['secret']}")
            tx._begin = begin
        else:
            waiting = self._wait_for_begin(client, request)
            answer = await client._io.protect(waiting, interruptions, BEGIN_GRACE)
            if answer.get("outcome"):
                return result_of(answer)
            template = client._templates.learn(self._shape, template, answer)
            tx = self._transaction_class(client, answer["txid"], answer["join"])
        tx._labels, tx._begun_with = self._labels, request.get("labels", {})
        if not template:  # The block is simulated, or names a participant that is not a database.
            return tx, [branch.get("sql") or {} for branch in answer.get("branches") or ()]
        tx._commit_request["branches"] = []
        return tx, list(template.branches)

    async def _wait_for_begin(self, client: Cluster, request: JSON) -> JSON:
        try:
            return await client._call(":begin", request, request.get("txid", ""))
        except Error as error:
            client._templates.pop(self._shape, None)
            if "key" in request and rejected_with(error, "TRANSACTION_ABORTED"):  # the key itself was aborted
                raise Aborted(error.message, error.txid, "client") from error
            raise

    async def _join(self, header: str) -> Attempt[X]:
        # The header comes from the network, and the txid becomes part of a URL.
        if not (match := re.fullmatch(r"([0-9a-fA-F-]{36})\.([A-Za-z0-9_-]{16,64})", header)):
            raise Refused(f"the {HEADER} header is missing or does not have the form TXID.SECRET")
        adapters, client = await self._resources(match[1])
        attempt = Attempt(self._transaction_class(client, match[1], header, match[2]), adapters, [], self._timeout)
        await attempt.start(None, **self._settings)
        return attempt

    async def _open(self) -> Attempt[X]:
        attempt = await (self._start(None) if self._header is None else self._join(self._header))
        assert isinstance(attempt, Attempt), "only a key can be replayed"
        return attempt

    async def _enter(self) -> X:
        if self._entered:
            raise Refused("this block is already open; create a new one for each with statement")
        self._entered = await self._open()
        try:
            end_before_response(self._entered.tx)
        except BaseException as error:
            await self._exit(error)
            raise
        return self._entered.tx

    async def _exit(self, error: BaseException | None) -> None:
        attempt, self._entered = self._entered, None
        assert attempt, "the block was not entered"
        if error is None:
            await attempt.finish()
        else:
            await attempt.fail(error)

    async def _run(self, function: Callable[[X], Any], key: str | None, attempts: int) -> Result:
        if self._header is not None:
            raise Refused("only the calling service can repeat a transaction; use a with statement to join it")
        number = 1
        while not isinstance(attempt := await self._start(key, number < attempts), Result):
            if attempt:
                try:
                    value = await _call(attempt, function, key is not None)
                    if attempt.tx._requested_abort:  # A Result always stands for a commit.
                        raise attempt.tx._requested_abort
                    assert attempt.tx.result
                    return replace(attempt.tx.result, value=value)
                except Exception:
                    if not attempt.retryable or number >= attempts:
                        raise
            await self._pause(number, attempt)
            number += 1
        return attempt

    async def _pause(self, failures: int, last: Attempt[X] | None) -> None:
        refusal = last.tx._refusal() if last else None
        seconds = busy_pause(failures, refusal._busy_delay) if refusal else backoff(failures)
        try:
            await self._client_class._io.sleep(seconds)
        except BaseException as interruption:
            record_outcome(interruption, last.tx.txid if last else "", "aborted")
            raise


async def checked[T](adapter: type[Adapter[T]], databases: Mapping[str, T]) -> Mapping[str, Adapter[T]]:
    adapters = adapter.for_attempt(databases)
    for name in sorted(adapters):  # Django takes its connections here.
        try:
            await adapters[name]._call(adapters[name].check)
        except Refused as error:
            raise Refused(f"participant {name!r}: {error}") from None
    return adapters


async def _call[X: BaseTransaction](attempt: Attempt[X], function: Callable[[X], Any], store: bool) -> Any:
    """Calls the application's function, ends the attempt, and returns the function's value."""
    tx = attempt.tx
    try:
        value = function(tx)
        if tx._client._io.asynchronous and inspect.isawaitable(value):
            value = await value
        if inspect.iscoroutine(value):
            value.close()
            raise Refused("the function is asynchronous, so its work would run after the commit")
        if store and not tx._requested_abort:
            # The first call returns the same types as a replay does.
            try:
                value = tx._commit_request["value"] = json.loads(json.dumps(value, allow_nan=False))
            except TypeError as error:
                why = "with a key, the function's value is stored for replays, so it must be JSON"
                raise TypeError(f"{why}: {error}") from None
    except BaseException as error:
        await attempt.fail(error)
        raise
    await attempt.finish()
    return value


class Block[T](BaseBlock[T, Transaction]):
    """A transaction that has not begun. Use it in a `with` statement or as a decorator, or call `run`."""

    _client_class, _transaction_class, _begin_class = Client, Transaction, ThreadBegin

    def __enter__(self) -> Transaction:
        return run(self._enter())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        run(self._exit(error))

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Runs each call of the function in a transaction of its own, which decree.current returns."""
        lazy = inspect.iscoroutinefunction, inspect.isasyncgenfunction, inspect.isgeneratorfunction
        if any(test(function) for test in lazy):
            raise Refused("the function is asynchronous or a generator, so its work would run after the commit")

        async def call(*args: Any, **options: Any) -> Any:
            return await _call(await self._open(), lambda tx: self._check_value(tx, function(*args, **options)), False)

        @functools.wraps(function)
        def decorated(*args: P.args, **options: P.kwargs) -> R:
            result: R = run(call(*args, **options))
            return result

        return decorated

    def _check_value[R](self, tx: Transaction, value: R) -> R:
        """Aborts the transaction if the value that a decorated function has returned stands for a failure."""
        return value

    def run(self, function: Callable[[Transaction], Any], *, key: str | None = None, attempts: int = 1) -> Result:
        """Calls function(tx) in a transaction, and returns its return value as Result.value.

        With a key, the value must be JSON of at most 4 KiB. If the key has already committed, the
        function does not run and the stored value is returned. After a retryable abort, a deadlock,
        a lock timeout or a serialization failure, the function runs again, up to `attempts` times in total.
        It does not if it may already have called a participant that has prepare_last; see Aborted.no_rerun.
        """
        return run(self._run(function, key, attempts))


class AsyncBlock[T](BaseBlock[T, AsyncTransaction]):
    """A transaction that has not begun. Use it in an `async with` statement, or await `run`."""

    _client_class, _transaction_class, _begin_class = AsyncClient, AsyncTransaction, TaskBegin

    async def __aenter__(self) -> AsyncTransaction:
        return await self._enter()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._exit(error)

    async def run(
        self, function: Callable[[AsyncTransaction], Awaitable[Any]], *, key: str | None = None, attempts: int = 1
    ) -> Result:
        """Awaits function(tx) in a transaction. See Block.run."""
        return await self._run(function, key, attempts)
