"""The HTTP client: failover, retries, one-shot transactions and consistent reads."""

import json
import os
import random
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from ._errors import Aborted, Damaged, Rejected, Unavailable, Unknown
from ._http import CONNECT_TIMEOUT, PEM, Connection, Node, Response, is_network_error, tls_context
from ._protocol import JSON, Templates, is_permanent

# The search for the leader skips a node for this many seconds after it has failed.
AVOID_FAILED_NODE = 30.0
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
    #: What a participant returned with its no vote, as in Aborted.
    values: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)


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
        retry, values, no_rerun = bool(reason.get("retry")), reason.get("values") or {}, bool(reason.get("no_rerun"))
        raise Aborted(message, txid, code, participant, detail, retry, values=values, no_rerun=no_rerun)
    results, owed = answer.get("results") or {}, tuple(answer.get("owed") or ())
    return Result(txid, answer.get("value"), results, owed, bool(answer.get("replayed")))


def identify(key: str | None) -> JSON:
    """Returns the field that makes a request safe to repeat: the key, or else a new UUIDv7."""
    if key == "":
        raise ValueError("the idempotency key is empty; pass None to run without one")
    if key is not None:
        return {"key": key}
    millis, bits = f"{time.time_ns() // 1_000_000:012x}", os.urandom(10).hex()
    variant = "89ab"[int(bits[18], 16) % 4]
    return {"txid": f"{millis[:8]}-{millis[8:]}-7{bits[:3]}-{variant}{bits[3:6]}-{bits[6:18]}"}


def backoff(failures: int) -> float:
    """Returns the seconds to wait before the next attempt, with jitter and at most one."""
    return min(1.0, 0.025 * 2.0 ** min(failures, 6)) * random.uniform(0.5, 1)


@dataclass(frozen=True)
class Encoded:
    """JSON text that encode copies unchanged."""

    text: str


_plain_encoder = json.JSONEncoder(allow_nan=False, separators=(",", ":"))


def encode(body: JSON) -> bytes:
    """Encodes a request. A Decimal becomes a JSON number with exactly its digits."""
    try:
        return _plain_encoder.encode(body).encode()
    except TypeError:
        pass
    # The json module cannot write text unchanged, so it writes a mark that is then replaced.
    mark, texts = os.urandom(16).hex(), [""]

    def verbatim(value: object) -> str:
        if not isinstance(value, Decimal | Encoded):
            raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
        if isinstance(value, Decimal) and not value.is_finite():
            raise ValueError(f"JSON cannot represent {value}")
        texts.append(value.text if isinstance(value, Encoded) else f"{value:f}")
        return mark

    parts = json.dumps(body, allow_nan=False, separators=(",", ":"), default=verbatim).split(f'"{mark}"')
    return "".join(text + part for text, part in zip(texts, parts, strict=True)).encode()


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
        ca: PEM = None,
        cert: PEM = None,
        key: PEM = None,
        patience: float = 30,
        request_timeout: float = 10,
    ) -> None:
        env = os.environ.get
        listed = env("DECREE_ENDPOINTS", "") if endpoints is None else endpoints
        urls = [u.strip() for u in (listed.split(",") if isinstance(listed, str) else listed) if u.strip()]
        if not urls:
            raise ValueError("no endpoints: pass the nodes' URLs to Client, or set DECREE_ENDPOINTS")
        if patience <= 0 or request_timeout <= 0:
            raise ValueError("patience and request_timeout must be positive")
        if token is None and token_file is None:
            token, token_file = env("DECREE_TOKEN"), env("DECREE_TOKEN_FILE")
        ca, cert, key = ca or env("DECREE_CA"), cert or env("DECREE_CERT"), key or env("DECREE_KEY")
        secure = token or token_file or ca or cert
        if listed == env("DECREE_ENDPOINTS"):
            urls = [url if "://" in url else f"{'https' if secure else 'http'}://{url}" for url in urls]
        tls = tls_context(ca, cert, key) if any(urlsplit(url).scheme == "https" for url in urls) else None
        self._nodes = [Node(url, tls) for url in urls]
        if secure and not all(node.tls for node in self._nodes):
            raise ValueError("tokens and certificates require TLS: use https:// in every endpoint")
        self._token, self._token_file = token, token_file
        self._patience, self._request_timeout = patience, min(request_timeout, patience)
        self._preferred = self._nodes[0]  # The node to try first. It is only a hint, so it needs no lock.
        self._templates = Templates()

    def close(self) -> None:
        """Closes the idle connections. A later call opens new ones."""
        for node in self._nodes:
            with suppress(IndexError):
                while True:
                    node.idle.pop().close()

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
        except Aborted as aborted:
            return KeyOutcome("aborted", values=aborted.values)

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

    def _post(self, path: str, body: JSON, txid: str, **options: Any) -> JSON:
        """Sends a request about a transaction."""
        return self._send(f"/v1/transactions{path}", body, txid, **options)

    def _headers(self) -> str:
        # The file is read for every call, so that the token can be rotated without a restart.
        if not (token := self._token or (self._token_file and Path(self._token_file).read_text().strip())):
            return ""
        if "\r" in str(token) or "\n" in str(token):
            raise ValueError("the token contains a line break")
        return f"Authorization: Bearer {token}\r\n"

    def _nodes_after(self, node: Node) -> list[Node]:
        index = self._nodes.index(node) + 1
        return self._nodes[index:] + self._nodes[:index]

    def _failed(self, node: Node) -> Node:
        """Records that a call failed, and returns the node to try next."""
        node.failed_at = time.monotonic()
        following = self._nodes_after(node)[0]
        if self._preferred is node:
            self._preferred = following
        return following

    def _answered(self, node: Node, response: Response) -> None:
        """Stays with a node that leads, and otherwise moves on to look for the leader."""
        if response.headers.get(b"decree-follower") != b"true":
            self._preferred = node
        elif self._preferred is node:
            recently = time.monotonic() - AVOID_FAILED_NODE
            self._preferred = next((n for n in self._nodes_after(node) if n.failed_at < recently), node)

    def _send(
        self,
        path: str,
        body: JSON,
        txid: str,
        *,
        commits: bool = False,
        extra: float = 0,
        headers: str = "",
        patience: float | None = None,
    ) -> JSON:
        """Sends a request that is safe to repeat, until a node answers it or the patience ends.

        If the request can commit a transaction and an attempt may have run, failure raises Unknown.
        `extra` is how many seconds a healthy node may work on it. It extends both time limits.
        """
        patience = min(patience or self._patience, self._patience)
        timeout, deadline = min(self._request_timeout, patience) + extra, time.monotonic() + patience + extra
        headers += self._headers()
        conclusive = CONCLUSIVE
        if path.endswith((":commit", ":abort")):
            # The node then answers in time with what it knows, even if a database is down.
            headers += f"Grpc-Timeout: {min(max(int(timeout * 900), 1), 99_999_999)}m\r\n"
            conclusive = {"TRANSACTION_ABORTED"}
        data = encode(body)
        following, failures, uncertain, untrusted = self._preferred, 0, False, set()
        while True:
            node, connection, wait, started = following, None, 0.0, time.perf_counter()
            last: BaseException
            try:
                connection = node.take_idle() or Connection(node, timeout)
                connection.send(path, headers, data, timeout)
                response = connection.receive()
                answer = decode(response)
            except BaseException as error:
                last = error
                if connection:
                    connection.close()
                    uncertain = True
                elif isinstance(error, ssl.SSLCertVerificationError):
                    untrusted.add(node)
                if not is_network_error(error, started, timeout if connection else min(timeout, CONNECT_TIMEOUT)):
                    raise
            else:
                connection.release()
                if response.status == 200:
                    self._answered(node, response)
                    return answer
                last = rejection(response, answer, txid)
                txid = last.txid
                if is_permanent(last):
                    if commits and uncertain and last.reason not in conclusive:
                        break
                    raise last
                uncertain |= last.reason not in ("NOT_LEADER", "BUSY")
                if (seconds := response.headers.get(b"retry-after", b"")).isdigit():
                    wait = float(seconds)
            failures += 1
            following = self._failed(node)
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


def decode(response: Response) -> JSON:
    """Parses a response. An error that comes from a proxy may not be JSON."""
    try:
        if isinstance(answer := json.loads(response.body.decode()), dict):
            return answer
    except ValueError:
        pass
    if response.status == 200:
        raise ConnectionError("the response is not a JSON object")
    return {}


def rejection(response: Response, answer: JSON, txid: str) -> Rejected:
    message = answer.get("message") or f"HTTP status {response.status}"
    txid, values = answer.get("txid") or txid, answer.get("values") or {}
    return Rejected(message, txid, answer.get("reason", ""), response.status, _values=values)
