"""A FastAPI dependency that runs a request in a block, for the sessions of SQLAlchemy and SQLModel.

The block aborts if the request or the response is invalid. On FastAPI 0.110, an invalid request instead commits
what your dependencies have written. After tx.abort(), the endpoint's response is sent. The error of any other abort
or of a failed commit goes to your exception handlers, even if the endpoint has caught a no vote. Since FastAPI
0.121, the code after another dependency's `yield` runs after the block, unless that dependency comes later and has
scope="function".

Unless committed_only is False, each transaction of a session is a savepoint. Locks and SET LOCAL last until the block
ends, where deferred constraints are checked and `after_commit` listeners run once.

FastAPI runs the route's `dependencies` first, and then the parameters from left to right. If an earlier dependency
has used a session, that session is already in a transaction:

- If it has only read, its connection returns to the pool. The objects stay loaded, and their unflushed changes
  become part of the block. With `isolation`, their columns are read again.
- If it has written, locked a row, changed a setting or called an uncommon SQL function, or is above read committed on
  PostgreSQL, the block raises Refused. With committed_only=False, on PostgreSQL and without `isolation`, it continues
  that transaction instead. If its connection is out of order, you get a `RuntimeWarning`, because requests can wait
  for each other on full pools.

The dependency judges this from the SQL text. If a view or a policy calls a function that writes, list the
dependency first, or that write is rolled back.

Also list it first if synchronous endpoints get more concurrent requests than you have threads and connections
together. The block waits for connections outside FastAPI's thread pool. Your own dependency waits inside it, and
can leave no thread for the requests that have a connection.
"""

import ast
import inspect
import math
import re
from asyncio import CancelledError
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from functools import partial, reduce
from textwrap import dedent
from typing import Annotated, Any, get_args

import fastapi
from anyio import CapacityLimiter, to_thread
from anyio.lowlevel import RunVar
from fastapi.requests import HTTPConnection
from sqlalchemy.util import ThreadLocalRegistry, greenlet_spawn

from . import sqlalchemy
from ._block import Block
from ._client import AsyncClient, Client
from ._errors import Refused, record_outcome
from ._fastapi_exit import current_response, release
from ._io import AsyncIO
from ._labels import Labels, serving
from ._protocol import settings
from ._scope import latest
from ._sqlalchemy_binds import FlushOnCommit, resolve
from ._sqlalchemy_handover import commit_at_exit, hand_over, holds_connection, read_again, record_statements
from ._transaction import AsyncTransaction, Transaction

__all__ = ["async_transaction", "label_request", "transaction"]


# This many requests for each dependency can wait for connections in threads. AnyIO's own pool has the same size.
MAX_WAITING_THREADS = 40


async def label_request(request: HTTPConnection) -> AsyncIterator[None]:
    """A dependency that gives the labels app and route to every block and submission of a request.

    app is the application's title. The dependencies of transaction and async_transaction include it.
    """
    with serving(partial(_labels_of, request.scope)):
        yield


def _labels_of(scope: Mapping[str, Any]) -> Labels:
    route = scope.get("route")
    # Recent versions keep the prefixes of include_router in a separate object, and not in the route.
    included = scope.get("fastapi", {}).get("effective_route_context")
    if getattr(included, "original_route", None) is route:
        route = getattr(included, "starlette_route", None) or included
    template = getattr(route, "path_format", None)
    return {
        "app": str(getattr(scope.get("app"), "title", "")),
        "route": f"{scope.get('method', 'WEBSOCKET')} {template}" if template else "",
    }


def transaction(
    *,
    client: Client | None = None,
    timeout: float = 30,
    isolation: str | None = None,
    lock_timeout: float | None = None,
    **sessions: object,
) -> Callable[..., Awaitable[Transaction]]:
    """Returns a dependency whose block commits after the response is serialized and before it is sent.

    Each other keyword names a participant, and declares its session as the endpoints do: Depends(get_db), or an
    Annotated type that has it. Give a pair of that and an engine if the session has several engines.
    An exception aborts the block. A mapping in labels is added to the labels of label_request.

    The block saves what session.commit() would have saved. Other changes raise Refused if the status is below 400,
    and are discarded in any case with committed_only=True. With committed_only=False, or if the session's dependency
    commits after its yield, the block saves every change, commit() only flushes, and rollback() aborts the block.
    """
    options = {"client": client, "timeout": timeout, "isolation": isolation, "lock_timeout": lock_timeout}
    return _dependency(sessions, options, asynchronous=False)


def async_transaction(
    *,
    client: AsyncClient | None = None,
    timeout: float = 30,
    isolation: str | None = None,
    lock_timeout: float | None = None,
    **sessions: object,
) -> Callable[..., Awaitable[AsyncTransaction]]:
    """Returns a dependency for AsyncSessions. See transaction."""
    options = {"client": client, "timeout": timeout, "isolation": isolation, "lock_timeout": lock_timeout}
    return _dependency(sessions, options, asynchronous=True)


def _commits_after_yield(dependency: Any, depth: int) -> bool | None:
    """Reports whether a dependency always commits the session that it yields. None means that its code branches.

    It reads the source, because at run time that commit comes after the client has seen a success. depth
    limits how far it follows the helpers that supply the session.
    """
    function = dependency if inspect.isroutine(dependency) else type(dependency).__call__
    try:
        code = "\n".join(_main_path(ast.parse(dedent(inspect.getsource(function))).body))
        names = inspect.getclosurevars(inspect.unwrap(function))
    except OSError, TypeError, SyntaxError, ValueError:
        return False
    if not (found := re.search(r"^yield (?:(\w+)$|from ([\w.]+)\()", code, re.MULTILINE)):
        return False
    step = rf"^(?:(?:await )?{found[1]}\.(commit)\(\)$|(?:if|match|for|while|return|raise)\b|.*\.rollback\()"
    if after := re.search(step, code[found.end() :], re.MULTILINE):
        return True if after[1] else None
    source = re.search(rf"with ([\w.]+)\(.*\) as {found[1]}:", code)  # This context manager may commit.
    first, *attributes = (source[1] if source else found[2] or "").split(".")
    known = {**names.globals, **names.nonlocals, "self": getattr(dependency, "__self__", dependency)}
    helper = reduce(lambda owner, name: inspect.getattr_static(owner, name, None), attributes, known.get(first))
    return _commits_after_yield(helper, depth - 1) if helper is not None and depth else False


def _main_path(statements: list[ast.stmt]) -> Iterator[str]:
    """Yields the first line of each statement, without those in branches, loops and exception handlers."""
    for statement in statements:
        yield ast.unparse(statement).partition("\n")[0]
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.With | ast.AsyncWith | ast.Try):
            for part in ("body", "orelse", "finalbody"):
                yield from _main_path(getattr(statement, part, []))


def _dependency(
    sessions: dict[str, Any], options: Mapping[str, Any], asynchronous: bool
) -> Callable[..., Awaitable[Any]]:
    settings(options["isolation"], options["lock_timeout"])  # A mistake should stop the application's start.
    # These keywords are also valid names for a participant, so the type of the value decides.
    if isinstance(sessions.get("labels"), Mapping):
        options = {**options, "labels": sessions.pop("labels")}
    chosen = sessions.pop("committed_only") if isinstance(sessions.get("committed_only"), bool) else None
    pairs = {name: value if isinstance(value, tuple) else (value, None) for name, value in sessions.items()}
    declared = {name: _declaration(name, pair[0]) for name, pair in pairs.items()}
    commits = {name: _commits_after_yield(declared[name].dependency, 0 if chosen else 3) for name in pairs}
    for name in filter(commits.get, pairs if chosen else ()):
        raise Refused(f"participant {name!r}: its dependency commits after its yield; leave out committed_only")
    call: Any = greenlet_spawn if asynchronous else _in_thread
    waiting: RunVar[CapacityLimiter] = RunVar("decree_waiting_threads")

    async def around_endpoint(request: HTTPConnection, **given: Any) -> AsyncIterator[Any]:
        endpoint = request.scope.get("endpoint") or getattr(request.scope.get("route"), "endpoint", None)
        if inspect.isgeneratorfunction(endpoint) or inspect.isasyncgenfunction(endpoint):
            raise Refused("the endpoint is a generator, so its work would run after the commit; open a block inside it")
        values = {name: (given[f"session{i}"], engine) for i, (name, (_, engine)) in enumerate(pairs.items())}
        for name, (session, _) in values.items():
            if isinstance(getattr(session, "registry", None), ThreadLocalRegistry):
                raise Refused(f"participant {name!r}: a request changes threads; yield a Session, not a scoped_session")
        participants, continued = resolve(values, asynchronous), set()
        committed_only = {  # `with session.begin()` in a dependency also commits after the yield.
            session
            for name, (session, _) in participants.items()
            if chosen
            or (chosen is None and (commits[name] is None or not (commits[name] or session._trans_context_manager)))
        }
        begun = [session._trans_context_manager for session, _ in participants.values()]
        if any(session.in_transaction() for session, _ in participants.values()):
            continued = await call(partial(hand_over, participants, bool(options["isolation"]), committed_only))
        databases: Any = {
            name: FlushOnCommit(values[name] if asynchronous else pair, pair[0] in continued, pair[0] in committed_only)
            for name, pair in participants.items()
        }
        block: Any = (sqlalchemy.async_transaction if asynchronous else sqlalchemy.transaction)(**options, **databases)
        holds = any(holds_connection(*pair) for pair in participants.values())
        async with block if asynchronous else _in_threads(block, None if holds else waiting) as tx:
            if options["isolation"]:
                await call(partial(read_again, participants))
            yield tx
            for branch in tx._branches.values() if chosen is None else ():
                branch.work.status = getattr(current_response(), "status_code", 200)
        for transaction in filter(None, begun):
            commit_at_exit(transaction)

    vars(around_endpoint)["__signature__"] = inspect.Signature(
        [inspect.Parameter("request", inspect.Parameter.KEYWORD_ONLY, annotation=HTTPConnection)]
        + [inspect.Parameter("labelled", inspect.Parameter.KEYWORD_ONLY, default=fastapi.Depends(label_request))]
        + [
            inspect.Parameter(f"session{i}", inspect.Parameter.KEYWORD_ONLY, default=declaration)
            for i, declaration in enumerate(declared.values())
        ]
    )

    # The scope belongs to a use of a dependency. This second one keeps the application from forgetting it.
    scope: Any = {"scope": "function"} if release() >= (0, 121) else {}
    if not scope and not (0, 106) <= release() < (0, 118):
        raise Refused(f"FastAPI {fastapi.__version__} ends every dependency after the response; upgrade to 0.121")

    async def decree_transaction(tx: Annotated[Any, fastapi.Depends(around_endpoint, **scope)]) -> Any:
        return tx

    record_statements()
    return decree_transaction


def _declaration(name: str, declared: Any) -> Any:
    """A bare function is not accepted, because FastAPI gives each scope of a dependency its own session."""
    for item in reversed([declared, *get_args(getattr(declared, "__value__", declared))]):
        if isinstance(item, fastapi.params.Depends) and item.dependency:
            if not item.use_cache:
                raise Refused(f"participant {name!r}: with use_cache=False, the endpoint would get another session")
            return item
    if name in ("attempts", "key"):
        raise TypeError(f"a dependency cannot repeat or skip its endpoint; call .run(function, {name}=...) in it")
    raise TypeError(f"expected {name}=Depends(get_session), or an Annotated type that has it, not {declared!r}")


@asynccontextmanager
async def _in_threads(block: Block[Any], waiting: RunVar[CapacityLimiter] | None) -> AsyncIterator[Transaction]:
    """Runs a synchronous block in threads that do not count against FastAPI's pool.

    Otherwise, the requests that wait for a connection could take every thread from those that have one.
    waiting limits these threads. It is None if the request already has a connection.
    """
    if waiting and not waiting.get(None):
        waiting.set(CapacityLimiter(MAX_WAITING_THREADS))
    try:
        tx = await _in_thread(block.__enter__, waiting.get() if waiting else None)
        latest.set(tx)  # The thread had a copy of the context, and the endpoint will get another.
        yield tx
    except BaseException as error:
        if block._entered:
            await _in_thread(partial(block.__exit__, type(error), error, None))
        raise
    try:
        await _in_thread(partial(block.__exit__, None, None, None))
    except CancelledError as cancellation:
        record_outcome(cancellation, tx.txid, "committed" if tx.result else "unknown")
        raise


async def _in_thread[T](function: Callable[[], T], limiter: CapacityLimiter | None = None) -> T:
    """Holds back a cancellation until the function has ended, because FastAPI closes the sessions next."""
    cancellations: list[BaseException] = []
    try:
        work = to_thread.run_sync(function, limiter=limiter or CapacityLimiter(1))
        return await AsyncIO().protect(work, cancellations, math.inf)
    finally:
        if cancellations:
            raise cancellations[0]
