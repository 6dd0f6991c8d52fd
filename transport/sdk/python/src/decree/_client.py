"""The clients: one-shot transactions, idempotency keys and consistent reads."""

from collections.abc import Mapping
from typing import Any

from ._cluster import Cluster, backoff
from ._errors import Aborted, Rejected, Unavailable, Unknown, record_outcome
from ._io import AsyncIO, run
from ._labels import as_text, labels_field
from ._messages import KeyOutcome, ReadResult, Result, identify, result_of
from ._protocol import JSON
from ._scope import refuse_separate


class _Requests(Cluster):
    async def _submit(
        self,
        branches: Mapping[str, Any],
        key: str | None,
        timeout: float,
        attempts: int,
        labels: Mapping[str, object] | None,
    ) -> Result:
        refuse_separate("a submitted transaction", "add its branches with tx.add")
        body = _request(branches, timeout) | labels_field(as_text(labels))
        attempt = 1
        while True:
            identity = identify(key)
            try:
                return result_of(await self._call("", body | identity, identity.get("txid", ""), commits=True))
            except Aborted as error:
                if not error.retry or attempt >= attempts:
                    raise
            except BaseException as error:
                if not isinstance(error, Exception):
                    record_outcome(error, identity.get("txid", ""), "unknown")
                raise
            await self._io.sleep(backoff(attempt))
            attempt += 1

    async def _ask_about_key(self, verb: str, key: str, body: JSON) -> KeyOutcome:
        if not key:
            raise ValueError("the idempotency key is empty")
        try:
            answer = await self._call(verb, body | {"key": key}, "")
        except Unavailable as error:
            raise Unknown(f"the request with the key {key!r} may or may not commit: {error}") from error
        except Rejected as error:
            if error.reason in ("KEYS_LOST", "TXID_LOST"):
                raise Unknown(error.message, error.txid) from error
            raise
        if verb == ":inquire" and answer.get("outcome") == "undecided":
            return KeyOutcome("undecided")
        try:
            return KeyOutcome("committed", result_of(answer))
        except Aborted as aborted:
            return KeyOutcome("aborted", values=aborted.values)

    async def _read(self, branches: Mapping[str, Any], timeout: float) -> ReadResult:
        if timeout <= 0:
            raise ValueError("timeout must be positive")
        answer = await self._send("/v1/reads", _request(branches, timeout), "", extra=timeout)
        return ReadResult(answer["position"], answer.get("results") or {}, tuple(answer.get("damaged") or ()))


class Client(_Requests):
    """A connection to a cluster. It is safe to share between threads and to use after a fork.

    Settings that are not passed come from DECREE_ENDPOINTS, DECREE_TOKEN, DECREE_TOKEN_FILE,
    DECREE_CA, DECREE_CERT and DECREE_KEY. Each call is retried on all nodes for `patience`
    seconds, and moves to the next node if one is silent for `request_timeout` seconds.
    """

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def submit(
        self,
        branches: Mapping[str, Any],
        *,
        key: str | None = None,
        timeout: float = 15,
        attempts: int = 3,
        labels: Mapping[str, object] | None = None,
    ) -> Result:
        """Runs a one-shot transaction with one JSON payload for each participant.

        After a retryable abort it runs again, up to `attempts` times in total. See Transaction.label for labels.
        """
        return run(self._submit(branches, key, timeout, attempts, labels))

    def abort_key(self, key: str, *, reason: str = "") -> None:
        """Aborts the request with this key, even if it has not reached the cluster yet.

        If it returns, nothing has committed with the key, and nothing will while the key is retained.
        If the key has committed, it raises Rejected with the reason TRANSACTION_COMMITTED.
        """
        run(self._ask_about_key(":abort", key, {"reason": reason}))

    def inquire_key(self, key: str) -> KeyOutcome:
        """Returns the outcome of the request with this key.

        If nothing has committed and nothing is in progress, it aborts the key first, as abort_key does.
        """
        return run(self._ask_about_key(":inquire", key, {}))

    def read(self, branches: Mapping[str, Any], *, timeout: float = 15) -> ReadResult:
        """Runs one JSON payload of queries for each SQL participant, in snapshots that agree.

        Each attempt may take `timeout` seconds. Temporary failures are retried for `timeout` plus
        the client's patience, and then raise Unavailable. Other failures raise Rejected.
        """
        return run(self._read(branches, timeout))

    def _post(self, path: str, body: JSON, txid: str, **options: Any) -> JSON:
        """Every call about a transaction passes here, so that tests can replace it."""
        return run(super()._call(path, body, txid, **options))

    async def _call(self, path: str, body: JSON, txid: str, **options: Any) -> JSON:
        return self._post(path, body, txid, **options)


class AsyncClient(_Requests):
    """A Client for asyncio, with the same arguments and methods. Tasks and event loops can share it.

    The constructor reads the certificates, so call it when the application starts.
    """

    _io = AsyncIO()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def submit(
        self,
        branches: Mapping[str, Any],
        *,
        key: str | None = None,
        timeout: float = 15,
        attempts: int = 3,
        labels: Mapping[str, object] | None = None,
    ) -> Result:
        """See Client.submit. If the task is cancelled, the transaction can still commit, so pass a key."""
        return await self._submit(branches, key, timeout, attempts, labels)

    async def abort_key(self, key: str, *, reason: str = "") -> None:
        """See Client.abort_key."""
        await self._ask_about_key(":abort", key, {"reason": reason})

    async def inquire_key(self, key: str) -> KeyOutcome:
        """See Client.inquire_key."""
        return await self._ask_about_key(":inquire", key, {})

    async def read(self, branches: Mapping[str, Any], *, timeout: float = 15) -> ReadResult:
        """See Client.read."""
        return await self._read(branches, timeout)


def _request(branches: Mapping[str, Any], timeout: float) -> JSON:
    """Returns the fields that a one-shot transaction and a read have in common."""
    return {
        "branches": [{"participant": name, "json": payload} for name, payload in branches.items()],
        "timeout": f"{timeout:.3f}s",
    }
