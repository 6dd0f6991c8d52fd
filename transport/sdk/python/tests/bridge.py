"""Lets synchronous test code drive the asynchronous API, so that one set of tests covers both.

The test runs in a greenlet of an asyncio task. wait hands a coroutine to that task, so the library
runs outside the greenlet as it does in an application, and a cancellation reaches its real awaits.
"""

import asyncio
import inspect
from contextlib import contextmanager

import decree


def run(function, *args):
    return asyncio.run(spawn(function, *args))


def spawn(function, *args):
    from sqlalchemy.util import greenlet_spawn

    return greenlet_spawn(function, *args)


def wait(awaitable):
    from sqlalchemy.util import await_only

    return await_only(awaitable)


def in_tasks(function, values):
    return wait(asyncio.gather(*[spawn(function, value) for value in values]))


class Sync:
    """A view of an object whose asynchronous methods block."""

    def __init__(self, target):
        vars(self)["target"] = target

    def __getattr__(self, name):
        member = getattr(self.target, name)
        if not inspect.ismethod(member):
            return member

        def call(*args, **options):
            result = member(*args, **options)
            return wait(result) if inspect.iscoroutine(result) else result

        return call


def unwrap(options):
    return {name: value.target if isinstance(value, Sync) else value for name, value in options.items()}


@contextmanager
def entered(manager):
    value = wait(manager.__aenter__())
    try:
        yield value
    except BaseException as error:
        if not wait(manager.__aexit__(type(error), error, error.__traceback__)):
            raise
    else:
        wait(manager.__aexit__(None, None, None))


class Transaction(Sync):
    def on_commit(self, hook):
        self.target.on_commit(lambda: spawn(hook))


class Block:
    def __init__(self, block):
        self.block = block

    def __enter__(self):
        return Transaction(wait(self.block.__aenter__()))

    def __exit__(self, *failure):
        return wait(self.block.__aexit__(*failure))

    def run(self, function, **options):
        return wait(self.block.run(lambda tx: spawn(function, Transaction(tx)), **options))


class Client(decree.AsyncClient):
    """An AsyncClient with the methods of Client, including the one that tests replace."""

    def _post(self, *args, **options):
        return wait(super()._call(*args, **options))

    async def _call(self, *args, **options):
        return await spawn(lambda: self._post(*args, **options))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def submit(self, *args, **options):
        return wait(super().submit(*args, **options))

    def read(self, *args, **options):
        return wait(super().read(*args, **options))

    def abort_key(self, *args, **options):
        return wait(super().abort_key(*args, **options))

    def inquire_key(self, *args, **options):
        return wait(super().inquire_key(*args, **options))


class Barrier:
    """A threading.Barrier for tasks, which is used once."""

    def __init__(self, count, action):
        self.missing, self.action, self.complete = count, action, asyncio.Event()

    def wait(self):
        self.missing -= 1
        if not self.missing:
            self.action()
            self.complete.set()
        wait(self.complete.wait())


def line_reader(file):
    """Returns a readline function for a pipe, which lets the loop run while it waits."""
    reader = asyncio.StreamReader()
    wait(asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), file))
    return lambda: wait(reader.readline()).decode()


class InLoop:
    """Runs each test of a TestCase, with its set-up and cleanups, inside run."""

    def run(self, result=None):
        return run(super().run, result)
