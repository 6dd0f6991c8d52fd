"""One run of a block, from taking the connections to the hooks.

decree decides while the ORM's own transactions are still open. An abort therefore reaches the ORM
as a rollback, and its after-commit hooks run only when the data is visible.

A signal handler can raise any exception at any wait. The reported outcome therefore depends on
how far the attempt has come, and each phase is recorded before its first request is sent.
"""

import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum

from ._branch import Branch, execute
from ._drivers import IDLE
from ._errors import Aborted, Damaged, Error, Refused, Rejected, Unavailable, Unknown
from ._protocol import JSON, Statements, has_class, is_conflict, is_database_error, is_permanent, rejected_with
from ._transaction import GRACE, Transaction, abort_reason, log

# Listeners that keep writing to each other's sessions would never stop. SQLAlchemy has the same limit.
MAX_FLUSHES = 100

Phase = IntEnum("Phase", ["CONNECTING", "BEGINNING", "WORKING", "FLUSHING", "PREPARING", "COMMITTING"])


class Attempt:
    def __init__(self, tx: Transaction, branches: Mapping[str, Branch]) -> None:
        self.tx, self.named = tx, branches
        self.branches = list(branches.values())
        self.phase = Phase.CONNECTING
        #: Whether it failed in a way that another run of the function can overcome.
        self.retryable = False
        #: Whether it failed in a way that an outdated template would explain.
        self.restartable = False
        # The exceptions that interrupted the cleanup.
        self.interruptions: list[BaseException] = []

    def start(self, statements: Callable[[], Sequence[JSON]]) -> None:
        """Opens the branches. If that fails, it ends the attempt and raises the error."""
        tx = self.tx
        try:
            if len(found := statements()) != len(self.branches) or not tx._header:
                raise Refused("the cluster is too old for transaction blocks; upgrade decree", tx.txid)
            for (name, branch), sql in zip(self.named.items(), found, strict=True):
                if not sql.get("dialect"):
                    raise Refused(f"participant {name!r} is not a SQL database; use tx.add for it", tx.txid)
                branch.sql = Statements(sql, tx.txid)
            tx._enlisted.update(self.named)
            for name in sorted(self.named):
                self.named[name].check()  # This fails if two participants were given the same connection.
                self.named[name].open()
            self.phase = Phase.BEGINNING
            if tx._begin:
                tx._begin.on_expiry = self._disconnect
            execute(self.branches, "begin")
            for branch in self.branches:
                branch.guard()
            self.phase = Phase.WORKING
        except BaseException as error:
            self.fail(error)
            raise

    def finish(self) -> None:
        """Prepares the branches and, unless the transaction is joined, commits."""
        tx = self.tx
        try:
            self._flush()
            tx._check_begin()
            self.phase = Phase.PREPARING
            execute(self.branches, "prepare")
            if not tx._joined:
                tx._commit_request["votes"] = [{"branch": i + 1, "vote": "commit"} for i in range(len(self.branches))]
                self.phase = Phase.COMMITTING
                tx._commit()
            self._release()
        except BaseException as error:
            if not self.fail(error):
                raise
        try:
            _call_all([branch.run_hooks for branch in self.branches] + tx._hooks)
            self._raise_urgent_interruption()
        except BaseException as error:
            _record_outcome(error, tx.txid, "committed" if tx.result else "unknown")
            raise

    def fail(self, error: BaseException) -> bool:
        """Ends the attempt after an error. It raises the exception that should replace the error, if any.

        It returns True if the transaction has committed nevertheless.
        """
        self.tx._open = False
        verdict = self._settle(error) if self.phase == Phase.COMMITTING else error
        if self.tx.result:
            self._note(error)
            self._release()
            return True
        outcome = self._outcome(verdict)
        try:
            self._roll_back(outcome == "aborted")
            # After Unknown or Damaged, an abort cannot be delivered or cannot change anything.
            if outcome == "aborted":
                verdict = self._abort(verdict)
                outcome = self._outcome(verdict)
            self._raise_urgent_interruption()
        except BaseException as interruption:
            _record_outcome(interruption, self.tx.txid, outcome)
            raise
        if not isinstance(error, Exception):
            _record_outcome(error, self.tx.txid, outcome)
        elif verdict is not error:
            raise verdict from (None if error.__cause__ is verdict else error)
        return False

    def _disconnect(self) -> None:
        """Frees the locks of a block that hangs. It runs in the watcher's thread."""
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

    def _flush(self) -> None:
        tx = self.tx
        self.phase = Phase.FLUSHING
        # A flush runs listeners, which can call tx.add or write to a session that was already flushed.
        for _ in range(MAX_FLUSHES):
            for failure in (tx._failure, *[branch.failure for branch in self.branches]):
                if failure:
                    raise failure
            if not [branch for branch in self.branches if branch.flush()]:
                break
        else:
            raise Refused(
                f"the sessions still have changes after {MAX_FLUSHES} flushes; check their listeners", tx.txid
            )
        tx._open = False
        for branch in self.branches:
            branch.seal()
        if tx._joined and (tx._hooks or any(branch.has_hooks() for branch in self.branches)):
            message = "a joined transaction cannot have after-commit hooks, because it ends before the decision"
            raise Refused(f"{message}; use tx.add, or a hook in the calling service", tx.txid)

    def _settle(self, error: BaseException) -> BaseException:
        """Returns what to report for an error during :commit, unless it finds a commit and sets the result."""
        tx = self.tx
        # A rejection that follows a lost response says nothing about the first request.
        cause = error.__cause__ if isinstance(error, Unknown) and is_permanent(error.__cause__) else None
        if tx.result or (isinstance(error, Error) and not cause and not rejected_with(error, "TRANSACTION_COMMITTED")):
            return error
        try:
            tx._resolve(cause or error)
            if isinstance(cause, Rejected):
                tx._raise(cause)
        except Error as verdict:
            return verdict
        except BaseException as interruption:
            self._note(interruption)
            return Unknown("the transaction may or may not have committed: the call was interrupted", tx.txid)
        return error

    def _release(self) -> None:
        """Ends the empty transactions that follow PREPARE. No failure here changes the outcome."""
        parallel = [branch for branch in self.branches if branch.driver and branch.driver.overlaps]
        try:
            execute(parallel, "commit")
        except BaseException as error:
            self._note(error)
            for branch in parallel:
                if branch.driver and branch.driver.status() != IDLE:
                    self._try(branch.close)
        for branch in self.branches:
            if not self._try(branch.commit):
                self._try(branch.close)
        if self.tx._begin:
            self._try(self.tx._begin.close)

    def _roll_back(self, aborted: bool) -> None:
        if begin := self.tx._begin:
            self._try(begin.close)
        for branch in reversed(self.branches):
            if aborted and begin and not begin.succeeded and self.phase >= Phase.PREPARING:
                branch.undo = (*branch.undo, "discard")  # decree may not know the branch.
            elif begin and begin.expired and self.phase < Phase.PREPARING:
                self._try(branch.close)
            if not self._try(branch.rollback):
                self._try(branch.close)

    def _abort(self, error: BaseException) -> BaseException:
        """Sends :abort, and returns what to report. If decree is unreachable, the timeout aborts the transaction."""
        confirmed = None
        for patience in (None, GRACE):
            try:
                confirmed = self.tx._abort(error, patience)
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
        if tx._joined and self.phase >= Phase.PREPARING and not confirmed:
            return Unknown("the abort is unconfirmed, so the calling service may still commit this work", tx.txid)
        if tx._begin and tx._begin.expired:
            confirmed = tx._timed_out()
        retryable = restartable = False
        if is_database_error(error):
            # decree disconnects the open branches of an aborted transaction, for example at its
            # timeout. The abort explains the failure better than the lost connection does.
            if confirmed and confirmed.code and abort_reason(error) not in confirmed.detail:
                retryable = confirmed.retry
                if self.phase != Phase.WORKING:
                    error = confirmed
                elif hasattr(error, "add_note"):  # Python 3.10 has no notes.
                    error.add_note(str(confirmed))
            elif self.phase == Phase.BEGINNING:
                restartable = tx._begin is not None
                if has_class(error, "IntegrityError"):  # This is how older clusters reject an aborted branch.
                    error = Aborted(f"transaction {tx.txid} was aborted before it began", tx.txid, retry=True)
        if isinstance(error, Aborted):
            # The abort of another transaction, raised by the function, is not retried.
            retryable = error.retry and error.txid == tx.txid
        retryable = retryable or is_conflict(error)
        if retryable and not tx._joined and (forbidden := tx._rerun_forbidden()):
            return forbidden
        if not self.interruptions and all(branch.can_reopen() for branch in self.branches):
            self.retryable, self.restartable = retryable, restartable
        return error

    def _try(self, step: Callable[[], None]) -> bool:
        try:
            step()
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


def _call_all(hooks: Sequence[Callable[[], object]]) -> None:
    """Calls every hook in order, even if an earlier one raises. The last exception propagates."""
    failure = None
    for hook in hooks:
        try:
            hook()
        except BaseException as error:
            if error is not failure:
                error.__context__ = error.__context__ or failure
            failure = error
    if failure is not None:
        raise failure


def _record_outcome(error: BaseException, txid: str, outcome: str) -> None:
    vars(error).update(decree_outcome=outcome, decree_txid=txid)
    if not isinstance(error, Exception):
        with suppress(AttributeError):  # Python 3.10 has no notes.
            error.add_note(f"the outcome of decree transaction {txid} is: {outcome}")
