"""The two ways to wait: by blocking the thread, or in an asyncio event loop.

The protocol is written once, as coroutines that wait only through an IO object and a driver. With
the blocking ones a coroutine never suspends, so the synchronous API calls it with run and needs no loop.
"""

import asyncio
import errno
import os
import socket
import ssl
import sys
import time
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from typing import Any

# After an interruption, each call to decree gets this many seconds. The caller has already run out of time.
GRACE = 5.0


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    except RuntimeError as error:
        # Python wraps a StopIteration of the application's when it passes through a coroutine.
        if isinstance(error.__cause__, StopIteration) and error.args == ("coroutine raised StopIteration",):
            raise error.__cause__ from None
        raise
    coroutine.close()
    raise TypeError("an adapter of a synchronous block waited for the event loop; use an asynchronous block")


class IO:
    """Blocks the thread. Sockets enforce their own timeouts."""

    asynchronous = False

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def offload[T](self, function: Callable[[], T]) -> T:
        """Calls a function that reads files."""
        return function()

    async def connect(self, address: tuple[str, int], timeout: float) -> socket.socket:
        return socket.create_connection(address, timeout)

    async def transfer[T](self, sock: socket.socket, timeout: float, call: Callable[[], T], writes: bool = False) -> T:
        """Calls a method of the socket. It raises TimeoutError if the peer is silent for `timeout` seconds."""
        if sock.gettimeout() != timeout:
            sock.settimeout(timeout)
        return call()

    async def protect[T](
        self, work: Coroutine[Any, Any, T], interruptions: list[BaseException], limit: float = GRACE
    ) -> T:
        """Runs work that a cancellation should not cut short.

        It appends a cancellation to `interruptions`, and the caller must raise it later. Once that
        list has one, the work is interrupted every `limit` seconds. A signal cannot be held back.
        """
        return await work


class AsyncIO(IO):
    """Waits in the running loop. Its sockets belong to no loop, so one client can serve several."""

    asynchronous = True

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def offload[T](self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    async def connect(self, address: tuple[str, int], timeout: float) -> socket.socket:
        failure = OSError(f"{address[0]} has no address")
        found = await asyncio.get_running_loop().getaddrinfo(*address, type=socket.SOCK_STREAM)
        for family, kind, protocol, _, target in found:
            try:
                return await _connect(socket.socket(family, kind, protocol), target, timeout)
            except OSError as error:
                failure = error
        raise failure

    async def transfer[T](self, sock: socket.socket, timeout: float, call: Callable[[], T], writes: bool = False) -> T:
        while True:
            try:
                return call()
            except BlockingIOError:
                wants_write = writes
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
                wants_write = isinstance(error, ssl.SSLWantWriteError)
            await _ready(sock, wants_write, timeout)

    async def protect[T](
        self, work: Coroutine[Any, Any, T], interruptions: list[BaseException], limit: float = GRACE
    ) -> T:
        # The work needs a task of its own, because AnyIO repeats a cancellation at every await.
        loop = asyncio.get_running_loop()
        done: asyncio.Future[tuple[T] | BaseException] = loop.create_future()

        async def capture() -> None:
            try:
                done.set_result((await work,))
            except BaseException as error:
                done.set_result(error)

        task, deadline = loop.create_task(capture()), None
        while not done.done():
            if task.done():  # The loop is shutting down, and cancelled the task before it started.
                task = loop.create_task(capture())
            if deadline is None and any(isinstance(error, asyncio.CancelledError) for error in interruptions):
                deadline = loop.time() + limit
            elif deadline is not None and loop.time() >= deadline:
                task.cancel()
                deadline = loop.time() + limit
            try:
                # Without its own shield, AnyIO would keep the loop busy with cancellations until the work ends.
                anyio = None if deadline is None else sys.modules.get("anyio")
                with anyio.CancelScope(shield=True) if anyio else nullcontext():
                    await asyncio.wait([task], timeout=None if deadline is None else deadline - loop.time())
            except asyncio.CancelledError as cancellation:
                if deadline is None:
                    interruptions.append(cancellation)
        if isinstance(result := done.result(), BaseException):
            raise result
        return result[0]


async def _connect(sock: socket.socket, target: Any, timeout: float) -> socket.socket:
    try:
        sock.setblocking(False)
        try:
            sock.connect(target)
        except BlockingIOError:
            await _ready(sock, True, timeout)
            if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code)) from None
        return sock
    except BaseException:
        sock.close()
        raise


async def _ready(sock: socket.socket, write: bool, timeout: float) -> None:
    """Waits for a socket, or raises the error of a blocking socket that times out."""
    loop, descriptor = asyncio.get_running_loop(), sock.fileno()
    ready: asyncio.Future[bool] = loop.create_future()

    def wake(value: bool) -> None:
        if not ready.done():
            ready.set_result(value)

    (loop.add_writer if write else loop.add_reader)(descriptor, wake, True)
    timer = loop.call_later(timeout, wake, False)
    try:
        if not await ready:
            raise TimeoutError(errno.ETIMEDOUT, "timed out")
    finally:
        timer.cancel()
        (loop.remove_writer if write else loop.remove_reader)(descriptor)
