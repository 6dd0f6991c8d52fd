"""An open transaction, and its calls to decree."""

import asyncio
import logging
import os
from collections.abc import Callable, Coroutine
from contextlib import nullcontext, suppress
from copy import copy
from typing import Any, NoReturn

from ._begin import Begin
from ._cluster import Cluster
from ._errors import Aborted, Damaged, Refused, Rejected, Unavailable, Unknown
from ._io import GRACE, run
from ._labels import Labels, as_text, combined, of_request
from ._messages import Encoded, Result, encode, result_of
from ._protocol import JSON, rejected_with
from ._scope import Scope, innermost

log = logging.getLogger("decree")

# decree keeps this many bytes of an abort's reason.
MAX_REASON = 512


class BaseTransaction(Scope):
    """What Transaction and AsyncTransaction have in common."""

    def __init__(self, client: Cluster, txid: str, header: str, secret: str | None = None) -> None:
        super().__init__()
        self.txid = txid
        self._header = header
        #: The result, once the transaction has committed. It stays None in a joined transaction.
        self.result: Result | None = None
        self._client = client
        self._joined = {"secret": secret} if secret else {}
        # This is set if the block did not wait for :begin.
        self._begin: Begin | None = None
        # The body of :commit. It has the field "branches" if the block has a template.
        self._commit_request: JSON = {}
        self._hooks: list[Callable[[], object]] = []
        self._enlisted: set[str] = set()
        # A joined block's first call does not append, so it fails if the service's own request is a repetition.
        self._may_append, self._adding = not secret, asyncio.Lock()
        self._requested_abort: Aborted | None = None
        self._refused_call: Rejected | None = None
        # Whether the block has prepared a branch early, or has read the header with which another service can.
        self._may_have_prepared = False
        # decree's report of the abort, once there is one.
        self._confirmed: Aborted | None = None
        # How many calls of add and prepare have not been awaited to their end.
        self._unfinished = 0
        # The application's labels, and the source of those of its request.
        self._labels: Labels = {}
        self._request_labels = of_request.get()
        # The labels of :begin. It is None once a later call has carried others.
        self._begun_with: Labels | None = {}

    @property
    def header(self) -> str:
        """The value of the Decree-Transaction header. Anyone who has it can join or abort the transaction."""
        self._may_have_prepared = True
        return self._header

    def on_commit(self, hook: Callable[[], object]) -> None:
        """Calls hook after the transaction has committed. A joined transaction cannot have hooks."""
        self._check_open()
        self._hooks.append(hook)

    def label(self, /, **labels: object) -> None:
        """Adds labels by which operators find the transaction, such as order=4711, or changes their values.

        Each value becomes text. The labels are sent with the next call to decree, so this does no I/O and is
        not awaited. They stay if the transaction aborts. A joined transaction ignores them.
        """
        self._check_open()
        self._labels = self._labels | as_text(labels)

    def abort(self, reason: str = "") -> None:
        """Makes the block roll back everywhere when it ends. decree records the reason.

        A with statement or a decorated function then ends without an exception, but `run` raises Aborted.
        It does no I/O, and is not awaited.
        """
        self._check_open()
        if not self._requested_abort:
            detail = str(reason or "the application called tx.abort")
            # decree would reject an enormous or invalid text, and keep the prepared branches until the timeout.
            detail = detail[:MAX_REASON].encode(errors="replace").decode()
            message = f"transaction {self.txid} was aborted: {detail}"
            self._requested_abort = Aborted(message, self.txid, "client", "", detail)

    def _check_open(self) -> None:
        if not self._open:
            raise Refused(f"the block of transaction {self.txid} has ended", self.txid)

    async def _enlist(self, participant: str, branch: JSON, **options: object) -> JSON:
        self._check_open()
        if self._requested_abort:
            raise copy(self._requested_abort)
        try:
            self._enlisted.add(participant)
            branch = {"participant": participant, **branch}
            if not options and "branches" in self._commit_request:
                self._commit_request["branches"].append(Encoded(encode(branch).decode()))
                return {}
            await self._check_begin()
            try:
                # Concurrent adds take turns, so that only one of them is the first.
                async with self._adding if self._client._io.asynchronous and not options else nullcontext():
                    append = "true" if self._may_append else "false"
                    headers = f"Decree-Call-Id: {os.urandom(16).hex()}\r\nDecree-Append: {append}\r\n"
                    response = await self._call("enlist", {"branch": branch, **options}, headers=headers)
                    self._may_append = True
                    return response
            except Rejected as error:
                await self._raise(error)
        except BaseException as error:
            # Even if the application catches this, the rest must not commit without the branch.
            self._failure = self._failure or error
            raise

    async def _call(self, verb: str, body: JSON, **options: Any) -> JSON:
        begin = self._begin
        if begin and not begin.succeeded and not begin.rejection:
            body = body | {"begin": begin.request}
        if not self._joined and (labels := combined(self._labels, self._request_labels())) != self._begun_with:
            body, self._begun_with = body | {"labels": labels}, None
        options["holds_locks"] = True
        try:
            return await self._client._call(f"/{self.txid}:{verb}", body | self._joined, self.txid, **options)
        except Rejected as error:
            if begin and ("begin" in body or error.reason == "TEMPLATE_STALE"):
                begin.drop_template()
            if error._overloaded:
                self._refused_call = error
            raise

    async def _check_begin(self) -> None:
        """Raises the error of :begin if that is known to have failed."""
        if self._begin:
            self._begin.poll()
            if self._begin.rejection:
                await self._raise(self._begin.rejection)
            if self._begin.expired or self._begin.overdue():
                raise self._timed_out()

    def _refusal(self) -> Rejected | None:
        """Returns the BUSY with which decree has refused a block that had already started."""
        error = self._begin.rejection if self._begin else None
        return error if error and error._overloaded else self._refused_call

    def _refused(self, error: Rejected) -> Aborted:
        return Aborted(error.message, self.txid, "refused", error._overloaded, error.message, retry=True)

    def _timed_out(self) -> Aborted:
        return Aborted(f"transaction {self.txid} was aborted: timeout", self.txid, "timeout", retry=True)

    def _taken_over(self) -> Unknown:
        return Unknown(
            f"another caller requested the commit of {self.txid}, which may lack some of this block's work", self.txid
        )

    async def _raise(self, error: Rejected) -> NoReturn:
        """Raises a rejection, as Aborted if that is what it means."""
        if error.reason == "TEMPLATE_STALE" or error._overloaded:
            raise self._refused(error) from error
        if error.reason != "TRANSACTION_ABORTED":
            raise error
        # Only :abort returns the reason. Delivery could wait for this thread's own open branches.
        aborted = Aborted(error.message, self.txid)
        with suppress(Rejected, Unavailable, Unknown):
            aborted = await self._abort(None, wait="decision")
        aborted.values = error._values or aborted.values  # A joined service does not get them from :abort.
        raise aborted from None

    def _rerun_forbidden(self) -> Aborted | None:
        """Returns the error to report if the block must not run again. Only decree's abort can rule that out."""
        if self._confirmed:
            return self._confirmed if self._confirmed.no_rerun else None
        if not self._may_have_prepared:
            return None
        detail = "decree did not confirm the abort"
        return Aborted(f"transaction {self.txid} was aborted: {detail}", self.txid, "client", "", detail, no_rerun=True)

    async def _commit(self, patience: float | None = None) -> None:
        try:
            answer = await self._call("commit", self._commit_request, commits=True, patience=patience)
        except (Rejected, Unknown) as error:
            if rejected_with(error, "SEALED") or rejected_with(error.__cause__, "SEALED"):
                self.result = None
                raise self._taken_over() from None
            if isinstance(error, Rejected):
                await self._raise(error)
            raise
        self.result = self._result_of(answer | {"replayed": False})

    def _result_of(self, answer: JSON) -> Result:
        try:
            return result_of(answer)
        except Aborted as aborted:
            self._confirmed = aborted
            raise

    async def _abort(self, cause: BaseException | None, patience: float | None = None, **body: str) -> Aborted:
        """Aborts the transaction and returns decree's confirmation. Without one, it raises an error."""
        if cause is not None:
            body["reason"] = self._requested_abort.detail if self._requested_abort else abort_reason(cause)
        try:
            self._result_of(await self._call("abort", body, patience=patience))
        except Aborted as aborted:
            return aborted
        except Rejected as error:
            begin = self._begin
            if not begin or begin.succeeded or begin.rejection or error.reason == "TRANSACTION_COMMITTED":
                raise
            # decree may have rejected only the :begin that the call carried.
            begin.rejection = error
            return await self._abort(cause, patience, **body)
        raise Rejected(f"transaction {self.txid} has committed", self.txid, "TRANSACTION_COMMITTED", 409)

    async def _resolve(self, cause: BaseException) -> None:
        """Ends the doubt after a :commit that was cut short.

        If it returns, either result is set, or decree has confirmed an abort.
        """
        try:
            await self._abort(cause, GRACE, wait="decision")
            return
        except Damaged:
            raise
        except Exception as error:
            if not rejected_with(error, "TRANSACTION_COMMITTED"):
                message = f"the transaction may or may not have committed after {cause!r}: {error}"
                raise Unknown(message, self.txid) from cause
        # Repeating the :commit adds the branches' results, and waits until the writes are visible.
        self.result = Result(self.txid, owed=tuple(sorted(self._enlisted)))
        try:
            await self._commit(GRACE)
        except Damaged:
            self.result = None
            raise
        except Exception as error:
            if not self.result:
                raise
            log.warning("transaction %s has committed, but its results are unavailable: %r", self.txid, error)


class Transaction(BaseTransaction):
    """An open transaction. Use it only inside its block, from one thread."""

    def add(self, participant: str, payload: Any) -> None:
        """Adds a branch that decree runs when the transaction commits. A broker's further messages are appended."""
        run(self._enlist(participant, {"json": payload}))

    def prepare(self, participant: str, payload: Any) -> Any:
        """Prepares a branch now and returns its result. Raises Aborted if the participant votes no."""
        self._may_have_prepared = True
        return run(self._enlist(participant, {"json": payload}, prepare=True)).get("result")


class AsyncTransaction(BaseTransaction):
    """An open transaction of an asynchronous block. Its hooks can be coroutine functions."""

    def add(self, participant: str, payload: Any) -> Coroutine[Any, Any, None]:
        """See Transaction.add. The block aborts unless the result is awaited."""
        self._unfinished += 1
        return self._awaited(participant, payload)

    def prepare(self, participant: str, payload: Any) -> Coroutine[Any, Any, Any]:
        """See Transaction.prepare. The block aborts unless the result is awaited."""
        self._unfinished += 1
        self._may_have_prepared = True
        return self._awaited(participant, payload, prepare=True)

    async def _awaited(self, participant: str, payload: Any, **options: object) -> Any:
        try:
            return (await self._enlist(participant, {"json": payload}, **options)).get("result")
        finally:
            self._unfinished -= 1


def current() -> Transaction:
    """Returns the transaction of the innermost block, for code that is not given it, such as a decorated function."""
    if not isinstance(tx := innermost(), Transaction):
        raise Refused("there is no current transaction; call this in a synchronous block, not in outside_transaction")
    return tx


def abort_reason(cause: BaseException) -> str:
    # The text of a rejection or of another exception could contain private data, so only its kind is recorded.
    if isinstance(cause, Rejected):
        return f"decree rejected a call with {cause.reason}"
    if isinstance(cause, Aborted) and cause.code == "refused":
        return f"decree refused a call: {cause.detail}"
    return f"the application raised {type(cause).__name__}"
