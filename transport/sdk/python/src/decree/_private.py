"""Checks the private names of frameworks and drivers before an adapter relies on them.

Python lets code assign to an attribute that no longer has a meaning, so a renamed one would change what a block
does without any error. Each adapter therefore lists the names that it uses, and checks them when a block begins.
"""

from functools import cache
from importlib import metadata
from types import CodeType, ModuleType
from typing import Any

from ._errors import Refused


def require(package: str, owner: object, *names: str) -> None:
    """Raises Refused unless owner, which is an object or a class of the package, has all of these attributes."""
    for name in names:
        if not hasattr(owner, name):
            kind = owner if isinstance(owner, type) else type(owner)
            raise unsupported(package, f"{kind.__name__}.{name}")


def unsupported(package: str, name: str, alternative: str = "") -> Refused:
    try:
        version = metadata.version(package)
    except metadata.PackageNotFoundError:
        version = "(unknown version)"
    return Refused(
        f"{package} {version} does not have {name}, which decree relies on; {alternative}upgrade the decree "
        f"package, or install a version of {package} that decree's manual lists"
    )


@cache
def names_by_function(module: ModuleType) -> list[tuple[str, set[object]]]:
    """Returns the name of each function in the module, with its local variables and constants.

    It reads the module's own code, because a tracing library may have replaced the functions with wrappers.
    """
    loader: Any = module.__spec__ and module.__spec__.loader
    code = loader.get_code(module.__name__) if hasattr(loader, "get_code") else None
    pending = [code] if code else [getattr(value, "__code__", None) for value in vars(module).values()]
    found: list[tuple[str, set[object]]] = []
    while pending:
        if isinstance(code := pending.pop(), CodeType):
            found.append((code.co_name, {*code.co_varnames, *code.co_cellvars, *code.co_freevars, *code.co_consts}))
            pending += code.co_consts
    return found
