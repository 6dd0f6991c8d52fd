"""The transaction block that all stacks share.

decree decides while the ORM's own transactions are still open. An abort therefore reaches the ORM
as a rollback, and its after-commit hooks run only when the data is visible.
"""

import functools
import inspect
import json
import logging
import os
import re
import secrets
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import replace
from types import TracebackType
from typing import Any, Generic, TypeVar

from ._client import JSON, Client, Result, backoff, identify, result_of
from ._errors import Aborted, Damaged, Error, Refused, Rejected, Unavailable, Unknown

#: The HTTP header that carries Transaction.header to another service.
HEADER = "Decree-Transaction"

log = logging.getLogger("decree")
T = TypeVar("T")


class Branch(ABC):
    """One attempt's use of one database connection. Each stack has a subclass."""

    #: The statements to run before a rollback. The list is empty once the branch is prepared.
    undo: Sequence[str] = ()

    @abstractmethod
    def check(self) -> None:
        """Raises Refused if the connection cannot start a transaction of its own."""

    @abstractmethod
    def open(self) -> None:
        """Opens the ORM's transaction. If it fails, it leaves nothing open."""

    @abstractmethod
    def execute(self, sql: str) -> None: ...

    def flush(self) -> None:  # noqa: B027
        """Sends the changes that the ORM has kept in memory."""

    def has_hooks(self) -> bool:
        return False

    @abstractmethod
    def rollback(self) -> None:
        """Runs the undo statements, ignoring their errors, and rolls back the ORM's transaction."""

    @abstractmethod
    def commit(self) -> None:
        """Ends the ORM's empty transaction without running hooks. Errors are logged and ignored."""

    def run_hooks(self) -> None:  # noqa: B027
        """Runs the ORM's after-commit hooks. It is called after commit, for every branch."""


class Transaction:
    """An open transaction. Use it only inside its block, from one thread."""

    def __init__(self, client: Client, txid: str, header: str, secret: str | None = None) -> None:
        self.txid = txid
        #: The value of the Decree-Transaction header. Whoever has it can join or abort the transaction.
        self.header = header
        #: The result, once the transaction has committed. It stays None in a joined transaction.
        self.result: Result | None = None
        self._client = client
        self._joined = {"secret": secret} if secret else {}
        self._stored: JSON = {}
        self._hooks: list[Callable[[], object]] = []
        self._enlisted: set[str] = set()
        self._failure: Exception | None = None
        self._open = True

    def add(self, participant: str, payload: Any) -> None:
        """Adds a branch that decree runs when the transaction commits."""
        self._enlist(participant, {"json": payload})

    def prepare(self, participant: str, payload: Any) -> Any:
        """Prepares a branch now and returns its result. Raises Aborted if the participant votes no."""
        return self._enlist(participant, {"json": payload}, prepare=True).get("result")

    def on_commit(self, hook: Callable[[], object]) -> None:
        """Calls hook after the transaction has committed. A joined transaction cannot have hooks."""
        self._check_open()
        self._hooks.append(hook)

    def _check_open(self) -> None:
        if not self._open:
            raise Refused(f"the block of transaction {self.txid} has ended", self.txid)

    def _enlist(self, participant: str, branch: JSON, **options: bool) -> JSON:
        self._check_open()
        try:
            # decree would take a second identical branch for a retry, and run it only once.
            if participant in self._enlisted:
                message = f"participant {participant!r} already has a branch; combine its work into one"
                raise Refused(message, self.txid)
            self._enlisted.add(participant)
            return self._call("enlist", {"branch": {"participant": participant, **branch}, **options})
        except Exception as error:
            # Even if the application catches this, the rest must not commit without the branch.
            self._failure = error
            raise

    def _call(self, verb: str, body: JSON) -> JSON:
        path = f"/{self.txid}:{verb}"
        try:
            return self._client._post(path, body | self._joined, self.txid, commits=verb == "commit")
        except Rejected as error:
            if error.reason != "TRANSACTION_ABORTED" or verb == "abort":
                raise
            message = error.message
        # Only :abort returns the reason. Delivery could wait for this thread's own open branches.
        with suppress(Rejected, Unavailable, Unknown):
            result_of(self._call("abort", {"wait": "decision"}))
        raise Aborted(message, self.txid)

    def _abort(self, cause: BaseException) -> Aborted | None:
        """Aborts the transaction, and returns the earlier abort if there was one.

        If decree cannot be reached, the transaction's timeout aborts it.
        """
        # The exception's text could contain private data, so only its type is recorded.
        reason = f"the application raised {type(cause).__name__}"
        try:
            result_of(self._call("abort", {"reason": reason}))
        except Aborted as aborted:
            return aborted if aborted.code and reason not in aborted.detail else None
        except Damaged as damaged:
            raise damaged from cause
        except Error as error:
            log.warning("cannot abort transaction %s: %s", self.txid, error)
        return None


def _execute(branch: Branch, sql: JSON, step: str) -> None:
    # PostgreSQL accepts several statements in one round trip.
    for statement in ["; ".join(sql[step])] if sql["dialect"] == "postgres" else sql[step]:
        branch.execute(statement)


@contextmanager
def _ignoring_errors(action: str, txid: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        log.warning("transaction %s: ignoring an error in %s: %s", txid, action, error)


@contextmanager
def _drive(tx: Transaction, branches: Mapping[str, Branch], enlisted: Sequence[JSON]) -> Iterator[Transaction]:
    """Opens the branches, runs the user's code, prepares them and, unless tx is joined, commits."""
    opened: list[tuple[Branch, JSON]] = []
    returned = False
    try:
        if tx._joined:
            enlisted = [tx._enlist(name, {}, external=True) for name in branches]
        elif len(enlisted) != len(branches) or not tx.header:
            raise Refused("the cluster is too old for transaction blocks; upgrade decree", tx.txid)
        for (name, branch), entry in zip(branches.items(), enlisted, strict=True):
            if not (sql := entry.get("sql")):
                raise Refused(f"participant {name!r} is not a SQL database; use tx.add for it", tx.txid)
            tx._enlisted.add(name)
            branch.check()  # This fails if two participants were given the same connection.
            branch.open()
            opened.append((branch, sql))
            branch.undo = sql.get("rollback") or ()
            _execute(branch, sql, "begin")

        yield tx

        returned = True
        for branch, _ in opened:
            if not tx._failure:
                branch.flush()  # This can run listeners, which may still call tx.add.
        tx._open = False
        if tx._failure:
            raise tx._failure
        if tx._joined and (tx._hooks or any(branch.has_hooks() for branch, _ in opened)):
            message = "a joined transaction cannot have after-commit hooks, because it ends before the decision"
            raise Refused(f"{message}; use tx.add, or a hook in the calling service", tx.txid)
        for branch, sql in opened:
            _execute(branch, sql, "prepare")
            branch.undo = ()
        if not tx._joined:
            votes = [{"branch": entry["branch"], "vote": "commit"} for entry in enlisted]
            tx.result = replace(result_of(tx._call("commit", {"votes": votes, **tx._stored})), replayed=False)
    except BaseException as error:
        tx._open = False
        for branch, _ in reversed(opened):
            with _ignoring_errors("the rollback", tx.txid):
                branch.rollback()
        # After Unknown or Damaged, an abort cannot be delivered or cannot change anything.
        if not (isinstance(error, (Unknown, Damaged)) and error.txid == tx.txid):
            earlier = tx._abort(error)
            # decree disconnects the open branches of an aborted transaction, for example at its
            # timeout. The abort explains the failure better than the lost connection does.
            if earlier and returned and isinstance(error, Exception) and not isinstance(error, Error):
                raise earlier from error
        raise

    for branch, _ in opened:
        with _ignoring_errors("the final, empty COMMIT", tx.txid):
            branch.commit()
    # The stack calls every hook, in order, even if an earlier one raises.
    with ExitStack() as stack:
        for hook in reversed([branch.run_hooks for branch, _ in opened] + tx._hooks):
            stack.callback(hook)


_client_for = functools.cache(Client)


def _default_client() -> Client:
    # A test suite may start several clusters, one after the other.
    return _client_for(os.environ.get("DECREE_ENDPOINTS", ""))


def _checked(adapt: Callable[[T], Branch], databases: Mapping[str, T]) -> dict[str, Branch]:
    branches = {name: adapt(database) for name, database in databases.items()}
    for branch in branches.values():
        branch.check()
    return branches


class Block(Generic[T]):
    """A transaction that has not begun. Use it in a `with` statement, or call `run`."""

    def __init__(
        self, adapt: Callable[[T], Branch], databases: Mapping[str, T], client: Client | None, timeout: float
    ) -> None:
        if "key" in databases:
            raise Refused("a with statement cannot be skipped for a committed key; use .run(function, key=...)")
        self._adapt, self._databases, self._client, self._timeout = adapt, databases, client, timeout
        self._entered: AbstractContextManager[Transaction] | None = None

    def _begin(self, key: str | None) -> tuple[Transaction, AbstractContextManager[Transaction]] | Result:
        branches = _checked(self._adapt, self._databases)
        client = self._client or _default_client()
        body = identify(key) | {"secret": secrets.token_urlsafe(24), "timeout": f"{self._timeout:.3f}s"}
        try:
            answer = client._post(":begin", body | {"external": list(branches)}, body.get("txid", ""))
        except Rejected as error:
            if key is not None and error.reason == "TRANSACTION_ABORTED":  # the key itself was aborted
                raise Aborted(error.message, error.txid, "client") from error
            raise
        if answer.get("outcome"):
            return result_of(answer)
        tx = Transaction(client, answer["txid"], answer.get("join", ""))
        return tx, _drive(tx, branches, answer.get("branches") or [])

    def __enter__(self) -> Transaction:
        if self._entered:
            raise Refused("this block is already open; create a new one for each with statement")
        begun = self._begin(None)
        assert not isinstance(begun, Result), "only a key can be replayed"
        tx = begun[1].__enter__()
        self._entered = begun[1]
        return tx

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        entered, self._entered = self._entered, None
        assert entered, "the block was not entered"
        entered.__exit__(kind, error, trace)

    def run(self, function: Callable[[Transaction], Any], *, key: str | None = None, attempts: int = 1) -> Result:
        """Calls function(tx) in a transaction, and returns its return value as Result.value.

        With a key, the value must be JSON of at most 4 KiB. If the key has already committed, the
        function does not run and the stored value is returned. After a retryable abort the
        function runs again, up to `attempts` times in total.
        """
        attempt = 1
        while not isinstance(begun := self._begin(key), Result):
            tx, block = begun
            try:
                with block:
                    value = function(tx)
                    if inspect.iscoroutine(value):
                        value.close()
                        raise Refused("the function is asynchronous, so its work would run after the commit")
                    if key is not None:
                        # The first call returns the same types as a replay does.
                        value = tx._stored["value"] = json.loads(json.dumps(value, allow_nan=False))
            except Aborted as error:
                # The abort of another transaction, raised by the function or a hook, is not retried.
                if not error.retry or error.txid != tx.txid or attempt >= attempts:
                    raise
            else:
                assert tx.result
                return replace(tx.result, value=value)
            time.sleep(backoff(attempt))
            attempt += 1
        return begun


@contextmanager
def join(
    adapt: Callable[[T], Branch], databases: Mapping[str, T], client: Client | None, header: str
) -> Iterator[Transaction]:
    # The header comes from the network, and the txid becomes part of a URL.
    if not (match := re.fullmatch(r"([0-9a-fA-F-]{36})\.([A-Za-z0-9_-]{16,64})", header or "")):
        raise Refused(f"the {HEADER} header is missing or does not have the form TXID.SECRET")
    tx = Transaction(client or _default_client(), match[1], header, match[2])
    with _drive(tx, _checked(adapt, databases), []):
        yield tx
