"""Ends a block in an application's own `yield` dependency before FastAPI sends the response.

Since 0.118, FastAPI resumes such a dependency after the response, so the client would see a success
for a transaction that then aborts. A block is not given the request, and FastAPI has no way to ask for
it, so this module looks for it in FastAPI's frames. If it cannot help, it raises Refused before the response.
"""

import asyncio
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from importlib import import_module
from itertools import pairwise
from types import FrameType
from typing import Any

from ._private import require
from ._scope import latest
from ._transaction import BaseTransaction

ENTER, ENTER_ON_STACK = ("contextlib", "__enter__"), ("contextlib", "enter_async_context")
TOO_LATE = (
    "the block is in a FastAPI dependency that ends after the response is sent, so the client could see a success "
    'although it aborts; use decree.fastapi.transaction, or Depends(..., scope="function") on FastAPI 0.121 or later'
)


def end_before_response(tx: BaseTransaction) -> None:
    """Is called when a with statement has opened a block. It does nothing outside a `yield` dependency."""
    if "fastapi" not in sys.modules:
        return
    frames = list(_callers(sys._getframe(1)))
    for callee, frame in pairwise(frames):
        if _module(frame) == "decree.fastapi":
            return
        if _name(callee) == ENTER and _module(frame).startswith("anyio.") and "trio" not in _module(frame):
            # A worker thread is running a synchronous dependency, and the request's frames belong to a task.
            import_module("anyio.from_thread").run_sync(_find_request, tx, callee.f_locals["self"])
            return
        if _starts_dependency(frame, callee):
            _arrange(tx, callee.f_locals["self"], frames)
            return


def current_response() -> Any:
    """Returns the response that FastAPI is about to send, to a dependency that is ending. It may be None."""
    frames = (frame for frame in _callers(sys._getframe(1)) if _module(frame) == "fastapi.routing")
    return next(filter(None, (frame.f_locals.get("response") for frame in frames)), None)


def release() -> tuple[int, ...]:
    """Returns FastAPI's major and minor version."""
    return tuple(map(int, sys.modules["fastapi"].__version__.split(".")[:2]))


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _name(frame: FrameType) -> tuple[str, str]:
    return _module(frame), frame.f_code.co_name


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def _awaited(coroutine: Any) -> Iterator[FrameType]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _starts_dependency(frame: FrameType, callee: FrameType) -> bool:
    return _name(callee) == ENTER_ON_STACK and _module(frame).startswith("fastapi.dependencies")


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
    for task in asyncio.all_tasks():
        frames = list(_awaited(task.get_coro()))
        for frame, callee in pairwise(frames):
            if _starts_dependency(frame, callee) and _enters(callee, manager):
                task.get_context().run(latest.set, tx)  # The thread has only a copy of the task's context.
                _arrange(tx, callee.f_locals["self"], frames[::-1])
                return
    tx._refuse(TOO_LATE)


def _arrange(tx: BaseTransaction, stack: Any, frames: Sequence[FrameType]) -> None:
    """Takes the AsyncExitStack that will end the dependency, and the request's frames from the innermost one."""
    requests = (frame.f_locals.get("request") for frame in frames if _module(frame).startswith("fastapi."))
    scope = getattr(next(filter(None, requests), None), "scope", {})
    before_response: Any = scope.get("fastapi_function_astack")
    if release() < (0, 118) or scope.get("type") == "websocket" or stack is before_response:
        return
    if not before_response:  # FastAPI 0.118 to 0.120
        tx._refuse(TOO_LATE)
    require("contextlib", stack, "_exit_callbacks")
    earlier = len(stack._exit_callbacks)

    async def end(_kind: object, error: BaseException | None, _trace: object) -> None:
        if error is not None or not tx._open:  # After an exception, FastAPI ends every dependency first.
            return
        response = current_response()
        if getattr(response, "status_code", 0) >= 400:  # It claims no success, so an abort must not replace it.
            return
        background = getattr(response, "background", None)
        # A stream or a background task may still use the block, or a later dependency.
        if not hasattr(response, "body") or getattr(background, "tasks", background):
            tx._refuse(TOO_LATE)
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
