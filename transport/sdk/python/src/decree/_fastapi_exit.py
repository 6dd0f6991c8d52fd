"""Ends a block in an application's own `yield` dependency before FastAPI sends the response.

Since 0.118, FastAPI resumes such a dependency after the response, so the client would see a success
for a transaction that then aborts. A block is not given the request, and FastAPI has no way to ask for
it, so this module looks for it in FastAPI's frames. If it cannot help, it warns. It rejects a block only if
FastAPI lacks a name that it looks for, because it could then neither help nor know whether to warn.
"""

import asyncio
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from importlib import import_module
from itertools import pairwise
from types import FrameType
from typing import Any

from ._private import names_by_function, require, unsupported
from ._transaction import BaseTransaction, log

ENTER, ENTER_ON_STACK = ("contextlib", "__enter__"), ("contextlib", "enter_async_context")
TOO_LATE = (
    "transaction %s is in a FastAPI dependency that ends after the response is sent, so the client can see a success "
    'although it aborts; use decree.fastapi.transaction, or Depends(..., scope="function") on FastAPI 0.121 or later'
)
# The function of FastAPI that sends a response has these variables and constants.
SENDER_NAMES = "response_awaited", "response", "scope", "fastapi_inner_astack"


def end_before_response(tx: BaseTransaction) -> None:
    """Is called when a with statement has opened a block. It does nothing outside a `yield` dependency."""
    if "fastapi" not in sys.modules:
        return
    frames = list(_callers(sys._getframe(1)))
    for callee, frame in pairwise(frames):
        module, called = _module(frame), (_module(callee), callee.f_code.co_name)
        if module == "decree.fastapi":
            return
        if called == ENTER and module.startswith("anyio.") and "trio" not in module:
            # A worker thread is running a synchronous dependency, and the request's frames belong to a task.
            import_module("anyio.from_thread").run_sync(_find_request, tx, callee.f_locals["self"])
            return
        if called == ENTER_ON_STACK and module.startswith("fastapi."):
            _require_names([frame])
    _arrange(tx, reversed(frames))


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _require_names(starters: Iterable[FrameType]) -> None:
    """Takes the frames that are starting the dependency. One with scope="function" needs no help."""
    if (name := _missing_name()) and not any(
        getattr(value, "scope", None) == "function" for frame in starters for value in frame.f_locals.values()
    ):
        alternative = 'use decree.fastapi.transaction or Depends(..., scope="function"), '
        raise unsupported("fastapi", name, alternative)


def _missing_name() -> str | None:
    version = tuple(map(int, re.findall(r"\d+", sys.modules["fastapi"].__version__)[:2]))
    if version < (0, 118):
        return None
    sender_names = SENDER_NAMES + ("fastapi_function_astack",) * (version >= (0, 121))
    for module, suffix, names in (
        ("fastapi.routing", "", sender_names),
        ("fastapi.dependencies.utils", "solve_generator", ("stack",)),
    ):
        functions = names_by_function(sys.modules[module]) if module in sys.modules else []
        if not any(function.endswith(suffix) and found.issuperset(names) for function, found in functions):
            return f"{suffix or 'a function'} in {module} with the names {', '.join(names)}"
    return None


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def _awaited(coroutine: Any) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _starts_dependency(frame: FrameType) -> bool:
    return frame.f_code.co_name.endswith("solve_generator") and _module(frame) == "fastapi.dependencies.utils"


def _enters(frame: FrameType, manager: object) -> bool:
    """Reports whether a variable of any name has the context manager, or a generator that wraps it."""
    pending = list(frame.f_locals.values())
    while pending:
        if (value := pending.pop()) is manager:
            return True
        if isinstance(value, AbstractAsyncContextManager):
            inner = getattr(getattr(value, "gen", None), "ag_frame", None)
            pending += inner.f_locals.values() if inner else ()
    return False


def _find_request(tx: BaseTransaction, manager: object) -> None:
    """Looks for the task that is entering the dependency's context manager."""
    if _missing_name():
        frames = (frame for task in asyncio.all_tasks() for frame in _awaited(task.get_coro()))
        _require_names(f for f in frames if _module(f).startswith("fastapi.") and _enters(f, manager))
        return
    for task in asyncio.all_tasks():
        for frame in filter(_starts_dependency, _awaited(task.get_coro())):
            if _enters(frame, manager):
                _arrange(tx, _awaited(task.get_coro()))
                return
    log.warning(TOO_LATE, tx.txid)


def _arrange(tx: BaseTransaction, frames: Iterable[FrameType]) -> None:
    sender = stack = None
    for frame in frames:
        if _module(frame) == "fastapi.routing" and "response_awaited" in frame.f_code.co_varnames:
            sender = frame
        elif _starts_dependency(frame):
            stack = frame.f_locals.get("stack")
    if not sender or not stack or stack is not (scope := sender.f_locals.get("scope", {})).get("fastapi_inner_astack"):
        return
    if not (before_response := scope.get("fastapi_function_astack")):  # FastAPI 0.118 to 0.120
        log.warning(TOO_LATE, tx.txid)
        return
    require("contextlib", stack, "_exit_callbacks")
    earlier = len(stack._exit_callbacks)

    async def end(_kind: object, error: BaseException | None, _trace: object) -> None:
        if error is not None or not tx._open:  # After an exception, FastAPI ends every dependency first.
            return
        response = sender.f_locals.get("response")
        if getattr(response, "status_code", 0) >= 400:  # It claims no success, so an abort must not replace it.
            return
        background = getattr(response, "background", None)
        # A stream or a background task may still use the block, or a later dependency.
        if not hasattr(response, "body") or getattr(background, "tasks", background):
            log.warning(TOO_LATE, tx.txid)
        else:
            await _unwind(tx, stack, earlier)

    before_response.push_async_exit(end)
    before_response._exit_callbacks.rotate(1)  # Dependencies with scope="function" still end first.


async def _unwind(tx: BaseTransaction, stack: Any, keep: int) -> None:
    """Ends all but the first `keep` of the request's dependencies."""
    ending: Any = AsyncExitStack()
    while len(stack._exit_callbacks) > keep:
        ending._exit_callbacks.appendleft(stack._exit_callbacks.pop())
    try:
        await ending.aclose()
    except Exception as error:
        if not tx.result:
            raise
        stack.callback(_raise, error)  # The response is true, so an error of a hook must not replace it.


def _raise(error: Exception) -> None:
    raise error
