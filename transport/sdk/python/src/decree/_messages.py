"""The bodies of requests and responses, and the results that they become."""

import json
import os
import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Literal

from ._errors import Aborted, Damaged, Rejected, Unknown
from ._http import Response
from ._protocol import JSON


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
    return {"txid": str(uuid.uuid7())}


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
    text = "" if answer else response.body[:200].decode(errors="replace").strip()  # JSON could have secrets.
    message = answer.get("message") or f"HTTP status {response.status}{text and ': '}{text}"
    txid, values = answer.get("txid") or txid, answer.get("values") or {}
    error = Rejected(message, txid, answer.get("reason", ""), response.status, _values=values)
    if error.reason == "BUSY":
        error._busy_delay, error._overloaded = _seconds(answer.get("retry_after", "")), answer.get("participant", "")
    return error


def _seconds(duration: str) -> float:
    """Parses a duration such as 250ms or 1m30s."""
    units = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}
    return sum(float(n) * units[unit] for n, unit in re.findall(r"(\d+(?:\.\d+)?)([mµn]?s|m|h)", duration))
