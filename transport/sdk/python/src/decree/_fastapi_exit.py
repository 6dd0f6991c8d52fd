"""Ends a block in an application's own `yield` dependency before FastAPI sends the response.

Since 0.118, FastAPI resumes such a dependency after the response, so the client would see a success
for a transaction that then aborts. A block is not given the request, and FastAPI has no way to ask for
it, so this module looks for it in FastAPI's frames. It never rejects a block: if it cannot help, it warns.
"""

import asyncio
import sys
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack
from importlib import import_module
from itertools import pairwise
from types import FrameType
from typing import Any

from ._transaction import BaseTransaction, log

ENTER = "contextlib", "__enter__"
TOO_LATE = (
    "transaction %s is in a FastAPI dependency that ends after the response is sent, so the client can see a success "
    'although it aborts; use decree.fastapi.transaction, or Depends(..., scope="function") on FastAPI 0.121 or later'
)


def end_before_response(tx: BaseTransaction) -> None:
    """Is called when a with statement has opened a block. It does nothing outside a `yield` dependency."""
    if "fastapi" not in sys.modules:
        return
    frames = list(_callers(sys._getframe(1)))
    for callee, frame in pairwise(frames):
        if _module(frame) == "anyio._backends._asyncio" and (_module(callee), callee.f_code.co_name) == ENTER:
            # A worker thread is running a synchronous dependency, and the request's frames belong to a task.
            import_module("anyio.from_thread").run_sync(_find_request, tx, callee.f_locals["self"])
            return
    _arrange(tx, reversed(frames))


def _module(frame: FrameType) -> object:
    return frame.f_globals.get("__name__")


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


def _find_request(tx: BaseTransaction, manager: object) -> None:
    """Looks for the task that is entering the dependency's context manager."""
    for task in asyncio.all_tasks():
        for frame in filter(_starts_dependency, _awaited(task.get_coro())):
            wrapper = frame.f_locals.get("cm")
            while inner := getattr(getattr(wrapper, "gen", None), "ag_frame", None):
                wrapper = inner.f_locals.get("cm")
            if wrapper is manager:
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
