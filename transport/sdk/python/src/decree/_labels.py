"""Labels: their text, and those that a web framework's request supplies. decree validates them."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice

type Labels = dict[str, str]

# These are decree's limits. The labels of a request stay within them, so that they cannot fail a transaction.
MAX_LABELS, MAX_VALUE_BYTES = 16, 256
# A longer text is invalid anyway. It is cut, because an enormous one would make decree reject even the abort.
MAX_TEXT = 1024

#: Returns the labels of the request that is being served. It is a function, because a block in a middleware
#: begins before the route is known.
of_request: ContextVar[Callable[[], Labels]] = ContextVar("decree_request_labels", default=dict)


def as_text(labels: Mapping[str, object] | None) -> Labels:
    if labels is not None and not isinstance(labels, Mapping):
        raise TypeError(f"labels must be a mapping such as {{'order': 4711}}, not {type(labels).__name__}")
    return {_valid(name): _valid(value) for name, value in (labels or {}).items() if value is not None}


def _valid(value: object) -> str:
    return str(value)[:MAX_TEXT].encode(errors="replace").decode()


def combined(own: Labels, request: Labels) -> Labels:
    """Returns the application's labels, and as many of the request's other ones as fit."""
    others = (
        (name, value.encode(errors="replace")[:MAX_VALUE_BYTES].decode(errors="ignore"))
        for name, value in request.items()
        if name not in own and value
    )
    return own | dict(islice(others, max(MAX_LABELS - len(own), 0)))


def labels_field(own: Labels) -> dict[str, Labels]:
    """Returns the field for a request that starts a transaction. It is empty if there are no labels."""
    labels = combined(own, of_request.get()())
    return {"labels": labels} if labels else {}


@contextmanager
def serving(request: Callable[[], Labels]) -> Iterator[None]:
    """Gives a request's labels to the transactions that start inside the with statement."""
    previous = of_request.get()
    of_request.set(request)
    try:
        yield
    finally:
        of_request.set(previous)  # A framework may leave it in another context, where reset would fail.
