"""The HTTP client: connections, failover, retries, one-shot transactions and consistent reads."""

import http.client
import json
import os
import random
import secrets
import selectors
import ssl
import time
import uuid
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from ._errors import Aborted, Damaged, Rejected, Unavailable, Unknown

JSON = dict[str, Any]

# A node that is down may drop packets silently, and the next node should be tried soon.
CONNECT_TIMEOUT = 3.0
# Connections beyond this number are closed after a burst of concurrent requests.
MAX_IDLE_PER_NODE = 32
# These rejections prove that an earlier attempt did not commit either. Others, such as an expired
# token, say nothing about an attempt whose response was lost.
CONCLUSIVE = {"TRANSACTION_ABORTED", "KEY_REUSED", "UNKNOWN_PARTICIPANT", "INVALID_REQUEST", "PAYLOAD_TOO_LARGE"}


@dataclass(frozen=True)
class Result:
    """A committed transaction."""

    txid: str
    #: The return value of the function that was passed to Block.run.
    value: Any = None
    #: What each branch returned, by participant.
    results: Mapping[str, Any] = field(default_factory=dict)
    #: The participants that have not acknowledged the commit yet. decree keeps delivering it.
    owed: tuple[str, ...] = ()
    #: Whether an earlier request started this transaction.
    replayed: bool = False


@dataclass(frozen=True)
class KeyOutcome:
    """The outcome of the request with an idempotency key. Only "undecided" can still change."""

    outcome: Literal["committed", "aborted", "undecided"]
    #: The result, if the request committed.
    result: Result | None = None


@dataclass(frozen=True)
class ReadResult:
    """The result of a consistent read."""

    #: The read saw exactly the transactions that decree committed up to this position in its log.
    position: int
    #: What each branch returned, by participant.
    results: Mapping[str, Any] = field(default_factory=dict)
    #: Up to 20 txids with unresolved damage at these participants. The read may have seen them in part.
    #: One entry "hidden" stands for the transactions that the caller may not see.
    damaged: tuple[str, ...] = ()


def result_of(answer: JSON) -> Result:
    """Returns the result of a decided transaction, or raises Damaged or Aborted."""
    txid, outcome, damage = answer.get("txid", ""), answer.get("outcome"), answer.get("damage")
    if outcome not in ("committed", "aborted"):
        raise Unknown(f"the response for transaction {txid} has no outcome", txid)
    if damage:
        raise Damaged(f"transaction {txid} was {outcome} with damage: {damage}", txid, outcome, damage)
    if outcome == "aborted":
        reason = answer.get("reason") or {}
        code, participant, detail = (reason.get(name, "") for name in ("code", "participant", "detail"))
        message = ": ".join(filter(None, [f"transaction {txid} was aborted", code, participant, detail]))
        raise Aborted(message, txid, code, participant, detail, bool(reason.get("retry")))
    results, owed = answer.get("results") or {}, tuple(answer.get("owed") or ())
    return Result(txid, answer.get("value"), results, owed, bool(answer.get("replayed")))


def identify(key: str | None) -> JSON:
    """Returns the field that makes a request safe to repeat: the key, or else a new UUIDv7."""
    if key == "":
        raise ValueError("the idempotency key is empty; pass None to run without one")
    if key is not None:
        return {"key": key}
    bits = time.time_ns() // 1_000_000 << 80 | 7 << 76 | secrets.randbits(12) << 64
    return {"txid": str(uuid.UUID(int=bits | 2 << 62 | secrets.randbits(62)))}


def backoff(failures: int) -> float:
    """Returns the seconds to wait before the next attempt, with jitter and at most one."""
    return min(1.0, 0.025 * 2.0 ** min(failures, 6)) * random.uniform(0.5, 1)


class _Node:
    """One endpoint and its idle connections. A connection is used by one thread at a time."""

    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"endpoint {url!r} must be the http:// or https:// URL of a node's HTTP port")
        self.url, self.prefix = url, parts.path.rstrip("/")
        self.tls = tls if parts.scheme == "https" else None
        self.address = parts.hostname, parts.port or (443 if self.tls else 80)
        self.idle: deque[tuple[int, http.client.HTTPConnection]] = deque()  # pop and append are atomic

    def take(self, timeout: float) -> http.client.HTTPConnection:
        with suppress(IndexError):
            while True:
                pid, connection = self.idle.pop()
                # A forked process must not share its parent's sockets. An idle socket is
                # readable only if the node has closed it.
                with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
                    selector.register(connection.sock, selectors.EVENT_READ)
                    if pid == os.getpid() and not selector.select(0):
                        return connection
                connection.close()
        if self.tls:
            connection = http.client.HTTPSConnection(*self.address, timeout=timeout, context=self.tls)
        else:
            connection = http.client.HTTPConnection(*self.address, timeout=timeout)
        try:
            connection.connect()
        except BaseException:
            connection.close()
            raise
        return connection

    def release(self, connection: http.client.HTTPConnection) -> None:
        if connection.sock is not None and len(self.idle) < MAX_IDLE_PER_NODE:
            self.idle.append((os.getpid(), connection))
        else:
            connection.close()


def encode(body: JSON) -> bytes:
    """Encodes a request. A Decimal becomes a JSON number with exactly its digits."""
    # The json module cannot write a number from text, so it writes a marked string that is then unquoted.
    mark = secrets.token_hex(16)

    def number(value: object) -> str:
        if not isinstance(value, Decimal):
            raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
        if not value.is_finite():
            raise ValueError(f"JSON cannot represent {value}")
        return f"{mark}{value:f}{mark}"

    text = json.dumps(body, allow_nan=False, separators=(",", ":"), default=number)
    return text.replace(f'"{mark}', "").replace(f'{mark}"', "").encode()


class Client:
    """A connection to a cluster. It is safe to share between threads and to use after a fork.

    Settings that are not passed come from DECREE_ENDPOINTS, DECREE_TOKEN, DECREE_TOKEN_FILE,
    DECREE_CA, DECREE_CERT and DECREE_KEY. Each call is retried on all nodes for `patience`
    seconds, and moves to the next node if one is silent for `request_timeout` seconds.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        patience: float = 30,
        request_timeout: float = 10,
    ) -> None:
        env = os.environ.get
        if endpoints is None:
            endpoints = env("DECREE_ENDPOINTS", "")
        urls = [u.strip() for u in (endpoints.split(",") if isinstance(endpoints, str) else endpoints) if u]
        if not urls:
            raise ValueError("no endpoints: pass the nodes' URLs to Client, or set DECREE_ENDPOINTS")
        if patience <= 0 or request_timeout <= 0:
            raise ValueError("patience and request_timeout must be positive")
        if token is None and token_file is None:
            token, token_file = env("DECREE_TOKEN"), env("DECREE_TOKEN_FILE")
        ca, cert, key = ca or env("DECREE_CA"), cert or env("DECREE_CERT"), key or env("DECREE_KEY")
        tls = None
        if any(urlsplit(url).scheme == "https" for url in urls):
            tls = ssl.create_default_context(cafile=ca or None)
            if cert:
                tls.load_cert_chain(cert, key or None)
        self._nodes = [_Node(url, tls) for url in urls]
        if (token or token_file or ca or cert) and not all(node.tls for node in self._nodes):
            raise ValueError("tokens and certificates require TLS: use https:// in every endpoint")
        self._token, self._token_file = token, token_file
        self._patience, self._request_timeout = patience, min(request_timeout, patience)
        self._preferred = 0  # The node to try first. It is only a hint, so it needs no lock.

    def close(self) -> None:
        """Closes the idle connections. A later call opens new ones."""
        for node in self._nodes:
            with suppress(IndexError):
                while True:
                    node.idle.pop()[1].close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def submit(
        self, branches: Mapping[str, Any], *, key: str | None = None, timeout: float = 15, attempts: int = 3
    ) -> Result:
        """Runs a one-shot transaction with one JSON payload for each participant.

        After a retryable abort it runs again, up to `attempts` times in total.
        """
        body = _request(branches, timeout)
        attempt = 1
        while True:
            identity = identify(key)
            try:
                return result_of(self._post("", body | identity, identity.get("txid", ""), commits=True))
            except Aborted as error:
                if not error.retry or attempt >= attempts:
                    raise
            time.sleep(backoff(attempt))
            attempt += 1

    def abort_key(self, key: str, *, reason: str = "") -> None:
        """Aborts the request with this key, even if it has not reached the cluster yet.

        If it returns, nothing has committed with the key, and nothing will while the key is retained.
        If the key has committed, it raises Rejected with the reason TRANSACTION_COMMITTED.
        """
        self._ask_about_key(":abort", key, {"reason": reason})

    def inquire_key(self, key: str) -> KeyOutcome:
        """Returns the outcome of the request with this key.

        If nothing has committed and nothing is in progress, it aborts the key first, as abort_key does.
        """
        return self._ask_about_key(":inquire", key, {})

    def _ask_about_key(self, verb: str, key: str, body: JSON) -> KeyOutcome:
        if not key:
            raise ValueError("the idempotency key is empty")
        try:
            answer = self._post(verb, body | {"key": key}, "")
        except Unavailable as error:
            raise Unknown(f"the request with the key {key!r} may or may not commit: {error}") from error
        except Rejected as error:
            if error.reason in ("KEYS_LOST", "TXID_LOST"):
                raise Unknown(error.message, error.txid) from error
            if error.status not in (404, 405, 501):
                raise
            message = f"this cluster cannot abort or inquire by key; upgrade all of its nodes ({error})"
            raise Rejected(message, "", "UNIMPLEMENTED", error.status) from error
        if verb == ":inquire" and answer.get("outcome") == "undecided":
            return KeyOutcome("undecided")
        try:
            return KeyOutcome("committed", result_of(answer))
        except Aborted:
            return KeyOutcome("aborted")

    def read(self, branches: Mapping[str, Any], *, timeout: float = 15) -> ReadResult:
        """Runs one JSON payload of queries for each SQL participant, in snapshots that agree.

        Each attempt may take `timeout` seconds. Temporary failures are retried for `timeout` plus
        the client's patience, and then raise Unavailable. Other failures raise Rejected.
        """
        if timeout <= 0:
            raise ValueError("timeout must be positive")
        try:
            answer = self._send("/v1/reads", _request(branches, timeout), "", extra=timeout)
        except Rejected as error:
            if error.status not in (404, 501) or error.reason == "UNKNOWN_PARTICIPANT":
                raise
            message = f"this cluster does not support consistent reads; upgrade all of its nodes ({error})"
            raise Rejected(message, "", "UNIMPLEMENTED", error.status) from error
        return ReadResult(answer["position"], answer.get("results") or {}, tuple(answer.get("damaged") or ()))

    def _post(self, path: str, body: JSON, txid: str, *, commits: bool = False) -> JSON:
        """Sends a request about a transaction."""
        return self._send(f"/v1/transactions{path}", body, txid, commits=commits)

    def _send(self, path: str, body: JSON, txid: str, *, commits: bool = False, extra: float = 0) -> JSON:
        """Sends a request that is safe to repeat, until a node answers it or the patience ends.

        If the request can commit a transaction and an attempt may have run, failure raises Unknown.
        `extra` is how many seconds a healthy node may work on it. It extends both time limits.
        """
        headers = {"Content-Type": "application/json"}
        # The file is read for every call, so that the token can be rotated without a restart.
        if token := self._token or (self._token_file and Path(self._token_file).read_text().strip()):
            headers["Authorization"] = f"Bearer {token}"
        data = encode(body)
        deadline = time.monotonic() + self._patience + extra
        index, failures, uncertain, untrusted = self._preferred, 0, False, set()
        while True:
            node, connection, wait = self._nodes[index], None, 0.0
            last: Exception
            try:
                connection = node.take(min(self._request_timeout, CONNECT_TIMEOUT))
                connection.sock.settimeout(self._request_timeout + extra)
                connection.request("POST", node.prefix + path, data, headers)
                response = connection.getresponse()
                answer = _decode(response.status, response.read())
            except (OSError, http.client.HTTPException) as error:
                last = error
                if connection:
                    connection.close()
                    uncertain = True
                elif isinstance(error, ssl.SSLCertVerificationError):
                    untrusted.add(index)
            else:
                node.release(connection)
                if response.status == 200:
                    self._preferred = index
                    return answer
                reason, txid = answer.get("reason", ""), answer.get("txid") or txid
                message = answer.get("message") or f"HTTP status {response.status}"
                last = Rejected(message, txid, reason, response.status)
                permanent = response.status == 501 or (response.status < 499 and response.status not in (408, 429))
                if permanent and reason != "KEY_IN_PROGRESS":
                    if commits and uncertain and reason not in CONCLUSIVE:
                        break
                    raise last
                uncertain |= reason not in ("NOT_LEADER", "BUSY")
                if (seconds := response.getheader("Retry-After", "")).isdecimal():
                    wait = float(seconds)
            failures += 1
            index = self._preferred = (index + 1) % len(self._nodes)
            if failures % len(self._nodes) == 0:
                wait = max(wait, backoff(failures // len(self._nodes)))
            if time.monotonic() + wait >= deadline or len(untrusted) == len(self._nodes):
                break
            time.sleep(wait)
        if commits and uncertain:
            raise Unknown(f"the transaction may or may not have committed: {node.url}: {last}", txid) from last
        if isinstance(last, Rejected) and last.reason == "KEY_IN_PROGRESS":
            raise last
        raise Unavailable(f"no node could serve the request: {node.url}: {last}", txid) from last


def _request(branches: Mapping[str, Any], timeout: float) -> JSON:
    """Returns the fields that a one-shot transaction and a read have in common."""
    return {
        "branches": [{"participant": name, "json": payload} for name, payload in branches.items()],
        "timeout": f"{timeout:.3f}s",
    }


def _decode(status: int, data: bytes) -> JSON:
    """Parses a response. An error that comes from a proxy may not be JSON."""
    with suppress(ValueError):
        if isinstance(answer := json.loads(data), dict):
            return answer
    if status == 200:
        raise http.client.HTTPException("the response is not a JSON object")
    return {}
