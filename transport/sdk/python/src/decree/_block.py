"""The transaction block that all stacks share: how it begins, and when it runs again."""

import functools
import inspect
import json
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from types import TracebackType
from typing import Any, Generic, TypeVar

from . import _protocol
from ._attempt import Attempt
from ._begin import Begin
from ._branch import Branch
from ._client import Client, Result, backoff, identify, result_of
from ._errors import Aborted, Error, Refused, Rejected
from ._protocol import JSON, Template
from ._transaction import Transaction

#: The HTTP header that carries Transaction.header to another service.
HEADER = "Decree-Transaction"

T = TypeVar("T")


@functools.cache
def _client_for(_endpoints: str | None) -> Client:
    return Client()


def _default_client() -> Client:
    # A test suite may start several clusters, one after the other.
    return _client_for(os.environ.get("DECREE_ENDPOINTS"))


def _checked(adapt: Callable[[T], Branch], databases: Mapping[str, T]) -> dict[str, Branch]:
    branches = {name: adapt(database) for name, database in databases.items()}
    for name in sorted(branches):  # Django takes its connections here.
        branches[name].check()
    return branches


def settings(databases: dict[str, T], is_database: Callable[[Any], bool], **values: Any) -> dict[str, str]:
    """Returns the fields for isolation and lock_timeout.

    These are also valid names for participants, so it adds a value that is a database to databases instead.
    """
    for name, value in values.items():
        if value is not None and is_database(value):
            databases[name], values[name] = value, None
    return _protocol.settings(**values)


class Block(Generic[T]):
    """A transaction that has not begun. Use it in a `with` statement, or call `run`."""

    def __init__(
        self,
        adapt: Callable[[T], Branch],
        databases: Mapping[str, T],
        client: Client | None,
        timeout: float,
        settings: dict[str, str] | None = None,
    ) -> None:
        if "key" in databases:
            raise Refused("a with statement cannot be skipped for a committed key; use .run(function, key=...)")
        self._adapt, self._databases, self._client = adapt, databases, client
        self._request: JSON = {"timeout": f"{timeout:.3f}s", "external": list(databases), **(settings or {})}
        # Blocks with the same shape share a template.
        self._shape = (*databases, *(settings or {}).items())
        self._entered: Attempt | None = None

    def _start(self, key: str | None, may_retry: bool = False, wait: bool = False) -> Attempt | Result | None:
        """Returns an attempt with open branches, or the result of a committed key.

        If may_retry is true, it returns None after a retryable failure.
        """
        branches = _checked(self._adapt, self._databases)
        client = self._client or _default_client()
        request = identify(key) | self._request | {"secret": os.urandom(16).hex()}
        if template := None if wait else client._templates.get(self._shape):
            request["template"] = template.id
        begin = Begin(client, request | {"started": True}, self._shape, template) if template and key is None else None
        if begin and begin.send():
            tx = Transaction(client, request["txid"], f"{request['txid']}.{request['secret']}")
            tx._begin = begin
        else:
            answer = self._wait_for_begin(client, request, template)
            if answer.get("outcome"):
                return result_of(answer)
            template = client._templates.learn(self._shape, template, answer)
            tx = Transaction(client, answer["txid"], answer.get("join", ""))
        if template:
            tx._commit_request["branches"] = []
        statements = template.branches if template else [b.get("sql") or {} for b in answer.get("branches") or ()]
        attempt = Attempt(tx, branches)
        try:
            attempt.start(lambda: statements)
            return attempt
        except Exception:
            client._templates.pop(self._shape, None)
            if not attempt.restartable and not (attempt.retryable and may_retry):
                raise
        return self._start(key, may_retry, wait=True) if attempt.restartable else None

    def _wait_for_begin(self, client: Client, request: JSON, template: Template | None) -> JSON:
        try:
            return client._post(":begin", request, request.get("txid", ""))
        except Error as error:
            client._templates.pop(self._shape, None)
            reason = error.reason if isinstance(error, Rejected) else ""
            if "key" in request and reason == "TRANSACTION_ABORTED":  # the key itself was aborted
                raise Aborted(error.message, error.txid, "client") from error
            # An older node rejects the field, which only saves bytes.
            if not template or reason not in ("TEMPLATE_STALE", "INVALID_REQUEST"):
                raise
        del request["template"]
        return self._wait_for_begin(client, request, None)

    def __enter__(self) -> Transaction:
        if self._entered:
            raise Refused("this block is already open; create a new one for each with statement")
        attempt = self._start(None)
        assert isinstance(attempt, Attempt), "only a key can be replayed"
        self._entered = attempt
        return attempt.tx

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        attempt, self._entered = self._entered, None
        assert attempt, "the block was not entered"
        if error is None:
            attempt.finish()
        else:
            attempt.fail(error)

    def run(self, function: Callable[[Transaction], Any], *, key: str | None = None, attempts: int = 1) -> Result:
        """Calls function(tx) in a transaction, and returns its return value as Result.value.

        With a key, the value must be JSON of at most 4 KiB. If the key has already committed, the
        function does not run and the stored value is returned. After a retryable abort, a deadlock,
        a lock timeout or a serialization failure, the function runs again, up to `attempts` times in total.
        It does not if it may already have called a participant that has prepare_last; see Aborted.no_rerun.
        """
        number = 1
        while not isinstance(attempt := self._start(key, number < attempts), Result):
            if attempt:
                try:
                    return _run(attempt, function, key is not None)
                except Exception:
                    if not attempt.retryable or number >= attempts:
                        raise
            time.sleep(backoff(number))
            number += 1
        return attempt


def _run(attempt: Attempt, function: Callable[[Transaction], Any], store: bool) -> Result:
    tx = attempt.tx
    try:
        value = function(tx)
        if inspect.iscoroutine(value):
            value.close()
            raise Refused("the function is asynchronous, so its work would run after the commit")
        if store:
            # The first call returns the same types as a replay does.
            value = tx._commit_request["value"] = json.loads(json.dumps(value, allow_nan=False))
    except BaseException as error:
        attempt.fail(error)
        raise
    attempt.finish()
    assert tx.result
    return replace(tx.result, value=value)


@contextmanager
def join(
    adapt: Callable[[T], Branch],
    databases: Mapping[str, T],
    client: Client | None,
    header: str,
    settings: dict[str, str],
) -> Iterator[Transaction]:
    # The header comes from the network, and the txid becomes part of a URL.
    if not (match := re.fullmatch(r"([0-9a-fA-F-]{36})\.([A-Za-z0-9_-]{16,64})", header or "")):
        raise Refused(f"the {HEADER} header is missing or does not have the form TXID.SECRET")
    tx = Transaction(client or _default_client(), match[1], header, match[2])
    attempt = Attempt(tx, _checked(adapt, databases))
    attempt.start(lambda: [tx._enlist(name, {}, external=True, **settings).get("sql") or {} for name in databases])
    try:
        yield tx
    except BaseException as error:
        attempt.fail(error)
        raise
    attempt.finish()
