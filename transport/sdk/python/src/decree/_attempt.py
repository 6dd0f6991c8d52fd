"""One run of a block, from taking the connections to the hooks.

decree decides while the ORM's own transactions are still open. An abort therefore reaches the ORM
as a rollback, and its after-commit hooks run only when the data is visible.

A signal handler can raise any exception at any wait, and so can the cancellation of a task. The
reported outcome therefore depends on how far the attempt has come, and each phase is recorded
before its first request is sent. The steps that end an attempt are protected from cancellation.
"""

import inspect
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import IntEnum
from importlib import import_module
from typing import Any

from ._adapter import Adapter, execute
from ._drivers import IDLE
from ._errors import Aborted, Damaged, Error, Refused, Rejected, Unavailable, Unknown, record_outcome
from ._io import GRACE
from ._protocol import JSON, Statements, is_conflict, is_database_error, is_permanent, rejected_with
from ._scope import latest
from ._transaction import BaseTransaction, abort_reason, log

# Listeners that keep writing to each other's sessions would never stop. SQLAlchemy has the same limit.
MAX_FLUSHES = 100

Phase = IntEnum("Phase", ["CONNECTING", "BEGINNING", "WORKING", "FLUSHING", "PREPARING", "COMMITTING"])


class Attempt[X: BaseTransaction]:
    def __init__(
        self, tx: X, branches: Mapping[str, Adapter[Any]], interruptions: list[BaseException], timeout: float
    ) -> None:
        self.tx, self.named, self.io, self.timeout = tx, branches, tx._client._io, timeout
        self.branches = list(branches.values())
        # To avoid deadlocks on busy pools, the attempt never waits for a connection while it holds a later one.
        self.by_name = [branches[name] for name in sorted(branches)]
        self.phase = Phase.CONNECTING
        #: Whether it failed in a way that another run of the function can overcome.
        self.retryable = False
        #: Whether it failed before the function ran, because of a refusal or perhaps an outdated template.
        self.restartable = False
        # The exceptions that interrupted the attempt or its cleanup.
        self.interruptions = interruptions
        # The last exception of an after-commit hook.
        self.hook_error: BaseException | None = None

    async def start(self, statements: Sequence[JSON] | None, **settings: str) -> None:
        """Opens the branches. If that fails, it ends the attempt and raises the error.

        A joined block has no statements yet, and gets them from :enlist with its settings.
        """
        tx = self.tx
        try:
            self._raise_urgent_interruption()
            if statements is None:
                enlisted = [await tx._enlist(name, {}, external=True, **settings) for name in self.named]
                statements = [answer.get("sql") or {} for answer in enlisted]
            await self._open(statements)
            tx._branches = self.named
            latest.set(tx)
        except BaseException as error:
            await self.fail(error)
            raise

    async def _open(self, statements: Sequence[JSON]) -> None:
        tx = self.tx
        for (name, branch), sql in zip(self.named.items(), statements, strict=True):
            if not sql.get("dialect"):
                raise Refused(f"participant {name!r} is not a SQL database; use tx.add for it", tx.txid)
            branch._sql, branch._tx = Statements(sql, tx.txid), tx
        tx._enlisted.update(self.named)
        watch_drivers()
        await self._begin_in_order()
        if tx._begin:
            tx._begin.poll()
        if refusal := tx._refusal():
            await tx._raise(refusal)
        if tx._begin and tx._begin.expired:  # A branch that was opened since then is still connected.
            raise tx._timed_out()
        for branch in self.branches:
            branch.guard()
        self.phase = Phase.WORKING

    async def _begin_in_order(self) -> None:
        """Takes the connections and begins the branches.

        A pooler such as PgBouncer assigns a server connection at a transaction's first statement, and
        opening a connection can run one. A PostgreSQL branch therefore begins before the next one is opened.
        """
        opened = []
        for i, branch in enumerate(self.by_name):
            self.phase = Phase.CONNECTING
            await branch._open()
            opened.append(branch)
            for later in self.by_name[i + 1 :]:
                await later._call(later.check)  # This fails if two participants were given the same connection.
            if branch._sql.postgres or branch is self.by_name[-1]:
                self.phase = Phase.BEGINNING
                if self.tx._begin:
                    self.tx._begin.on_expiry = self._disconnect
                await execute(opened, "begin")
                opened = []
        self.phase = Phase.BEGINNING
        # With several such branches the order costs a round trip, which the empty COMMIT can pay for, because
        # screen stops late statements too. psycopg2 would not notice that PREPARE has ended its transaction.
        if len(postgres := [branch for branch in self.branches if branch._sql.postgres]) > 1:
            for branch in postgres:
                if branch.driver and branch.driver.overlaps:
                    branch._sql.omit_empty_transaction()

    async def finish(self) -> None:
        """Prepares the branches and, unless the transaction is joined, commits. After tx.abort, it aborts instead."""
        tx = self.tx
        try:
            await self._flush()
            await tx._check_begin()
            self.phase = Phase.PREPARING
            await execute(self.branches, "prepare")
            if not tx._joined:
                tx._commit_request["votes"] = [{"branch": i + 1, "vote": "commit"} for i in range(len(self.branches))]
                self.phase = Phase.COMMITTING
                await tx._commit()
            await self.io.protect(self._release(), self.interruptions)
        except BaseException as error:
            if not await self.fail(error):
                if error is tx._requested_abort:
                    return
                raise
        try:
            for hook in tx._hooks:
                await self._run_hook(self._call_hook, hook)
            self._raise_urgent_interruption()
            if self.hook_error is not None:
                raise self.hook_error
        except BaseException as error:
            record_outcome(error, tx.txid, "committed" if tx.result else "unknown")
            raise

    async def fail(self, error: BaseException) -> bool:
        """Ends the attempt after an error. It raises the exception that should replace the error, if any.

        It returns True if the transaction has committed nevertheless.
        """
        self.tx._open, self.tx._branches = False, {}
        if self.io.asynchronous and self.phase >= Phase.WORKING:
            self.tx._abandoned, self.tx._refuses_tasks_until = True, time.monotonic() + self.timeout
            latest.set(self.tx._outer)  # Only the tasks that the block has started keep the transaction.
        if not isinstance(error, Exception):
            self.interruptions.append(error)
        verdict = await self.io.protect(self._end(error), self.interruptions)
        if self.tx.result:
            self.tx._abandoned = False
            return True
        try:
            self._raise_urgent_interruption()
        except BaseException as interruption:
            record_outcome(interruption, self.tx.txid, self._outcome(verdict))
            if interruption is not error:
                raise
            return False
        if verdict is not error:
            raise verdict from (None if error.__cause__ is verdict else error)
        return False

    async def _end(self, error: BaseException) -> BaseException:
        """Frees the connections and tells decree. It returns what to report unless the transaction has committed."""
        verdict = await self._settle(error) if self.phase == Phase.COMMITTING else error
        if self.tx.result:
            self._note(error)
            await self._release()
            return verdict
        # After Unknown or Damaged, an abort cannot be delivered or cannot change anything.
        aborted = self._outcome(verdict) == "aborted"
        for branch in self.branches:
            branch._aborted_by = verdict if aborted else None
        try:
            await self._roll_back(aborted)
            return await self._abort(verdict) if aborted else verdict
        except BaseException as interruption:
            record_outcome(interruption, self.tx.txid, self._outcome(verdict))
            raise

    def _disconnect(self) -> None:
        """Frees the locks of a block that hangs. For a synchronous block it runs in the watcher's thread."""
        for branch in self.branches:
            if not (driver := branch.driver):
                continue
            try:
                with driver.copy_socket() as copy:
                    # If the block ends after this check, it closes the connection instead of reusing it.
                    if self.tx._open and branch.driver:
                        copy.shutdown(socket.SHUT_RDWR)
            except Exception as error:
                log.warning("transaction %s: cannot disconnect a branch at the timeout: %r", self.tx.txid, error)

    def _outcome(self, verdict: BaseException) -> str:
        if isinstance(verdict, Unknown | Damaged) and verdict.txid == self.tx.txid:
            return "unknown" if isinstance(verdict, Unknown) else "damaged"
        return "aborted"

    async def _flush(self) -> None:
        tx = self.tx
        self.phase = Phase.FLUSHING
        # A flush runs listeners, which can call tx.add or write to a session that was already flushed.
        for _ in range(MAX_FLUSHES):
            for failure in (tx._requested_abort, tx._failure, *[branch._failure for branch in self.branches]):
                if failure:
                    raise failure
            if not [branch for branch in self.branches if await branch._call(branch.flush)]:
                break
        else:
            raise Refused(
                f"the sessions still have changes after {MAX_FLUSHES} flushes; check their listeners", tx.txid
            )
        if tx._unfinished:
            raise Refused("a call of tx.add or tx.prepare has not finished; await it inside the block", tx.txid)
        tx._open, tx._branches = False, {}
        for branch in self.branches:
            branch.seal()
            branch._sealed = True
        if tx._joined and (tx._hooks or any(branch.has_hooks() for branch in self.branches)):
            message = "a joined transaction cannot have after-commit hooks, because it ends before the decision"
            raise Refused(f"{message}; use tx.add, or a hook in the calling service", tx.txid)

    async def _settle(self, error: BaseException) -> BaseException:
        """Returns what to report for an error during :commit, unless it finds a commit and sets the result."""
        tx = self.tx
        # A rejection that follows a lost response says nothing about the first request.
        cause = error.__cause__ if isinstance(error, Unknown) and is_permanent(error.__cause__) else None
        if tx.result or (isinstance(error, Error) and not cause and not rejected_with(error, "TRANSACTION_COMMITTED")):
            return error
        try:
            await tx._resolve(cause or error)
            if isinstance(cause, Rejected):
                await tx._raise(cause)
        except Error as verdict:
            return verdict
        except BaseException as interruption:
            self._note(interruption)
            return Unknown("the transaction may or may not have committed: the call was interrupted", tx.txid)
        return error

    async def _release(self) -> None:
        """Ends the empty transactions that follow PREPARE, and runs the ORMs' hooks. No failure changes the outcome."""
        parallel = []
        for branch in self.branches:
            branch._sealed, branch._committed = False, self.tx.result is not None
            # If a driver does not know the status, its ORM would send a second COMMIT.
            if not (driver := branch.driver) or driver.status() is None:
                continue
            if branch._sql.reopens and driver.overlaps:
                parallel.append(branch)
            elif not await self._try(driver.commit if branch._sql.reopens else driver.ensure_idle):
                await self._try(branch._close)
        try:
            await execute(parallel, "commit")
        except BaseException as error:
            self._note(error)
            for branch in parallel:
                if branch.driver and branch.driver.status() != IDLE:
                    await self._try(branch._close)
        for branch in self.branches:
            if not await self._try(branch._release, True):
                await self._try(branch._close)
                await self._try(branch._release, True)
        await self._try(self._close_begin)
        for branch in self.branches:
            await self._run_hook(branch._call, branch.run_hooks)

    async def _close_begin(self) -> None:
        if self.tx._begin:
            self.tx._begin.close()

    async def _call_hook(self, hook: Callable[[], object]) -> None:
        result = hook()
        if self.io.asynchronous and inspect.isawaitable(result):
            await result

    async def _run_hook(self, call: Callable[[Any], Awaitable[object]], hook: Callable[[], object]) -> None:
        """Keeps a hook's exception for later, so that the other hooks still run."""
        try:
            await call(hook)
        except BaseException as error:
            if not isinstance(error, Exception):
                self.interruptions.append(error)
            elif error is not self.hook_error:
                error.__context__, self.hook_error = error.__context__ or self.hook_error, error

    async def _roll_back(self, aborted: bool) -> None:
        await self._try(self._close_begin)
        begin = self.tx._begin
        for branch in self.branches:  # This comes first, because branches that share a session roll back together.
            branch._sealed = False  # The ORM may roll back to its savepoints.
            if aborted and begin and not begin.succeeded and self.phase >= Phase.PREPARING:
                branch._undo_steps = (*branch._undo_steps, "discard")  # decree may not know the branch.
            elif begin and begin.expired and self.phase < Phase.PREPARING:
                await self._try(branch._close)
        for branch in reversed(self.by_name):  # After PREPARE, a statement may have to wait for a pooler.
            if not await self._try(branch._roll_back):
                await self._try(branch._close)
                await self._try(branch._release, False)

    async def _abort(self, error: BaseException) -> BaseException:
        """Sends :abort, and returns what to report. If decree is unreachable, the timeout aborts the transaction."""
        confirmed = None
        for patience in (None, GRACE):
            try:
                confirmed = await self.tx._abort(error, patience)
            except Damaged as damaged:
                return damaged
            except (Rejected, Unavailable, Unknown) as failure:
                if rejected_with(failure, "TRANSACTION_COMMITTED") and not self.tx._joined:
                    return self.tx._taken_over()
                log.warning("cannot abort transaction %s: %s", self.tx.txid, failure)
            except BaseException as interruption:
                self._note(interruption)
                if self.phase >= Phase.PREPARING:  # Prepared branches hold locks, so they are worth another call.
                    continue
            break
        return self._explain(error, confirmed)

    def _explain(self, error: BaseException, confirmed: Aborted | None) -> BaseException:
        """Decides what the caller sees after an abort, and whether the block may run again."""
        tx = self.tx
        # A branch that is not prepared stops the calling service's commit, and so does an exception.
        committable = self.phase >= Phase.PREPARING or (error is tx._requested_abort and not self.branches)
        if tx._joined and committable and not confirmed:
            return Unknown("the abort is unconfirmed, so the calling service may still commit this work", tx.txid)
        if tx._requested_abort:
            return error
        if tx._begin and tx._begin.expired:
            confirmed = tx._timed_out()
        retryable = restartable = False
        if tx._begin and (refusal := tx._refusal()):
            restartable = self.phase == Phase.BEGINNING
            if tx._begin.expired and is_database_error(error):  # The library has closed the connection.
                error = tx._refused(refusal)
        if is_database_error(error):
            # decree disconnects the open branches of an aborted transaction, for example at its
            # timeout. The abort explains the failure better than the lost connection does.
            if confirmed and confirmed.code and abort_reason(error) not in confirmed.detail:
                retryable = confirmed.retry
                if self.phase != Phase.WORKING:
                    error = confirmed
                else:
                    error.add_note(str(confirmed))
            elif self.phase == Phase.BEGINNING:
                restartable = tx._begin is not None
        if isinstance(error, Aborted):
            # The abort of another transaction, raised by the function, is not retried.
            retryable = error.retry and error.txid == tx.txid
        retryable = retryable or is_conflict(error)
        if retryable and not tx._joined and (forbidden := tx._rerun_forbidden()):
            return forbidden
        if not self.interruptions and all(branch.can_reopen() for branch in self.branches):
            self.retryable, self.restartable = retryable, restartable
        return error

    async def _try(self, step: Callable[..., Awaitable[None]], *args: object) -> bool:
        try:
            await step(*args)
        except BaseException as error:
            self._note(error)
            return False
        return True

    def _note(self, error: BaseException) -> None:
        if not is_database_error(error):
            self.interruptions.append(error)
        if isinstance(error, Exception):
            log.warning("transaction %s: ignoring an error that does not change the outcome: %r", self.tx.txid, error)

    def _raise_urgent_interruption(self) -> None:
        """Raises an exception that must never be swallowed, such as KeyboardInterrupt."""
        for interruption in self.interruptions:
            if not isinstance(interruption, Exception):
                raise interruption


def watch_drivers() -> None:
    """Makes check_write see the drivers that the application has loaded, also where it bypasses its ORM."""
    for name in ("psycopg", "asyncpg"):
        if name in sys.modules and f"decree._{name}_screen" not in sys.modules:
            import_module(f"decree._{name}_screen")
