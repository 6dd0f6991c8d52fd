"""Adds SQLAlchemy listeners cheaply enough to do it for every block."""

from collections.abc import MutableSequence
from typing import Any

from sqlalchemy import Connection, Engine

from ._private import require, unsupported


def collection_of(target: Any, name: str) -> Any:
    """Returns the object that holds the target's own listeners for an event."""
    collection = getattr(target.dispatch, name)
    require("SQLAlchemy", collection, "for_modify")
    collection = collection.for_modify(target.dispatch)
    if isinstance(target, Connection | Engine):
        require("SQLAlchemy", target, "_has_events")
        target._has_events = True
    # A connection's own listeners are joined with those of its engine.
    collection = getattr(collection, "local", collection)
    if not isinstance(getattr(collection, "listeners", None), MutableSequence):
        raise unsupported("SQLAlchemy", f"{type(collection).__name__}.listeners")
    return collection


def listeners_of(target: Any, name: str) -> Any:
    """Returns the list to which event.listen would append, without the inspection and registry that make it slow."""
    return collection_of(target, name).listeners
