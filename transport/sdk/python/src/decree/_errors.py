"""The exceptions of this package. Their attributes have defaults so that they can be pickled."""

from asyncio import CancelledError
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal


@dataclass(eq=False)
class Error(Exception):
    """The base class of decree's exceptions. txid is empty if no transaction ID is known."""

    message: str
    txid: str = ""

    def __str__(self) -> str:
        return self.message


@dataclass(eq=False)
class Aborted(Error):
    """The transaction was aborted and changed nothing. If retry is true, another attempt may succeed."""

    code: str = ""
    participant: str = ""
    detail: str = ""
    retry: bool = False
    #: What the participant returned with its no vote. It can hold secrets, so str and repr omit it.
    values: Mapping[str, Any] = field(default_factory=dict, repr=False, kw_only=True)
    #: Whether a participant with prepare_last may have been called. If so, do not run the work again automatically.
    no_rerun: bool = field(default=False, kw_only=True)

    def __str__(self) -> str:
        if not self.no_rerun:
            return self.message
        why = "it may already have called a participant that has prepare_last"
        return f"{self.message}; it is not run again automatically, because {why}"


class Unknown(Error):
    """The transaction may or may not have committed. Repeat it with the same key to find out."""


@dataclass(eq=False)
class Damaged(Error):
    """A participant did not carry out the decision. Do not retry, and give the txid to an operator."""

    outcome: str = ""
    damage: str = ""


@dataclass(eq=False)
class Rejected(Error):
    """decree rejected the request. reason is a stable name such as UNKNOWN_PARTICIPANT."""

    reason: str = ""
    status: int = 0
    # The values of an early prepare's no vote, which the library moves to Aborted.
    _values: Mapping[str, Any] = field(default_factory=dict, repr=False, kw_only=True)
    # With BUSY, the seconds that decree asks to wait, and the participant that is overloaded, if one is.
    _busy_delay: float = field(default=0, repr=False, kw_only=True)
    _overloaded: str = field(default="", repr=False, kw_only=True)


class Unavailable(Error):
    """No node could serve the request in time. This call has not committed anything."""

    #: Whether the last response was BUSY, which means that decree is running but has no capacity left.
    busy: bool = False


class Refused(Error):
    """The library was used in a way that cannot be atomic, such as inside an open transaction."""


def record_outcome(error: BaseException, txid: str, outcome: str) -> None:
    vars(error).update(decree_outcome=outcome, decree_txid=txid)
    if not isinstance(error, Exception):
        error.add_note(f"the outcome of decree transaction {txid or '(not begun)'} is: {outcome}")


def outcome_of(error: BaseException | None) -> Literal["committed", "aborted", "unknown", "damaged"] | None:
    """Returns the outcome of the transaction that a cancellation interrupted.

    It also accepts KeyboardInterrupt, and the TimeoutError that asyncio or AnyIO raises for a cancellation.
    It returns None if the exception says nothing about a transaction.
    """
    seen = set()
    while error is not None and id(error) not in seen:
        if "decree_outcome" in vars(error):
            return vars(error)["decree_outcome"]  # type: ignore[no-any-return]
        seen.add(id(error))
        # The context of other exceptions can be about an earlier transaction.
        related = not isinstance(error, Exception) or isinstance(error.__context__, CancelledError)
        error = error.__cause__ or (error.__context__ if related else None)
    return None
