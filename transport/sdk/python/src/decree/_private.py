"""Checks the private names of frameworks and drivers before an adapter relies on them.

Python lets code assign to an attribute that no longer has a meaning, so a renamed one would change what a block
does without any error. Each adapter therefore lists the names that it uses, and checks them when a block begins.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from importlib import metadata
from typing import Any

from ._errors import Refused


def require(package: str, owner: object, *names: str) -> None:
    """Raises Refused unless owner, which is an object or a class of the package, has all of these attributes."""
    for name in names:
        if not hasattr(owner, name):
            kind = owner if isinstance(owner, type) else type(owner)
            raise unsupported(package, f"{kind.__name__}.{name}")


def wrap_methods(package: str, kind: object, wrap: Callable[[Any], Any], *names: str) -> None:
    """Replaces each of these functions of the package's class or module with wrap(function), for all threads."""
    require(package, kind, *names)
    for name in names:
        method = getattr(kind, name)
        setattr(kind, name, wraps(method)(wrap(method)))


@contextmanager
def overridden(instance: object, **attributes: object) -> Iterator[None]:
    """Sets attributes of one instance, such as methods, and then restores what the instance itself had."""
    own = vars(instance)
    saved = {name: own[name] for name in attributes if name in own}
    try:
        own.update(attributes)
        yield
    finally:
        for name in attributes:
            own.pop(name, None)
        own.update(saved)


def unsupported(package: str, name: str) -> Refused:
    try:
        version = metadata.version(package)
    except metadata.PackageNotFoundError:
        version = "(unknown version)"
    return Refused(
        f"{package} {version} does not have {name}, which decree relies on; upgrade the decree "
        f"package, or install a version of {package} that decree's manual lists"
    )
