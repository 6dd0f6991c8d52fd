"""A substitute for the cluster in an application's tests. It gives no atomicity."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

from ._drivers import Driver
from ._errors import Aborted, Refused, Rejected
from ._labels import Labels
from ._messages import encode, identify, result_of
from ._protocol import JSON

# A simulated branch has no statements.
SQL = {"sql": {"dialect": "simulated"}}
# On PostgreSQL, this fails as PREPARE TRANSACTION would: after a caught error, or for a deferred constraint.
CHECK_COMMIT = "SAVEPOINT decree_check; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO decree_check; RELEASE decree_check"


@dataclass
class _Transaction:
    txid: str
    labels: Labels = field(default_factory=dict)
    # The enlisted branches. Those of a database have no "json", and those that have voted have "voted".
    branches: list[JSON] = field(default_factory=list)
    # The request's branches, if the transaction was submitted.
    submitted: list[JSON] | None = None
    # The response to every call once the transaction has ended.
    result: JSON | None = None
    # Whether it stands for an abort of its key, which can then not be used again.
    blocks_key: bool = False


class Simulation:
    """Answers the library's calls as a node would, in the basic protocol, and records them."""

    # This is not local to a thread, so that it also applies to a live server and to sync_to_async.
    active: ClassVar[Simulation | None] = None

    def __init__(self, participants: Mapping[str, Callable[[Any], Any]] | None = None) -> None:
        #: The participant and the payload of each added, prepared or submitted branch that committed, in order.
        self.committed: list[tuple[str, Any]] = []
        #: The labels of each transaction, whether it committed or not, in the order in which they began.
        self.labels: list[Labels] = []
        self._participants = participants or {}
        self._by_txid: dict[str, _Transaction] = {}
        self._by_key: dict[str, _Transaction] = {}

    def __enter__(self) -> Simulation:
        self._previous, Simulation.active = Simulation.active, self
        return self

    def __exit__(self, *_: object) -> None:
        Simulation.active = self._previous

    def _answer(self, path: str, body: JSON, txid: str) -> JSON:
        verb, body = path.partition(":")[2], json.loads(encode(body))
        if path == "/v1/reads":
            return {"position": 0, "results": {b["participant"]: self._call(b, "read") for b in body["branches"]}}
        if not verb:
            return self._submit(body)
        if verb == "begin":
            return self._begin(body)
        if "key" in body:
            return self._ask_about_key(verb, body)
        # A test of a service that joins can make its header up.
        tx = self._by_txid.get(txid) or _Transaction(txid)
        if not tx.result:
            tx.labels.update(body.get("labels", {}))
        if verb == "enlist":
            return self._enlist(tx, body["branch"], early="prepare" in body)
        if verb == "commit":
            return tx.result or self._commit(tx, body.get("value"))
        return tx.result or self._abort(tx, code="client", detail=body.get("reason", ""))

    def _open(self, body: JSON) -> _Transaction:
        tx = _Transaction(body.get("txid") or identify(None)["txid"], body.get("labels", {}))
        self._by_txid[tx.txid] = tx
        if "key" in body:
            self._by_key[body["key"]] = tx
        self.labels.append(tx.labels)
        return tx

    def _earlier(self, body: JSON) -> _Transaction | None:
        """Returns the transaction that has last used the request's key. It has ended."""
        tx = self._by_key.get(body.get("key", ""))
        if tx and not tx.result:
            raise Rejected(f"the key {body['key']!r} is in progress", tx.txid, "KEY_IN_PROGRESS", 409)
        return tx

    def _begin(self, body: JSON) -> JSON:
        if (earlier := self._earlier(body)) and earlier.result:
            if earlier.blocks_key:
                raise Rejected(f"the key {body['key']!r} was aborted", earlier.txid, "TRANSACTION_ABORTED", 409)
            if earlier.submitted:
                raise Rejected(f"the key {body['key']!r} was used for a submission", "", "KEY_REUSED", 409)
            if earlier.result["outcome"] == "committed":
                return earlier.result | {"replayed": True}
        tx = self._open(body)
        tx.branches = [{"participant": name} for name in body["external"]]
        return {"txid": tx.txid, "join": f"{tx.txid}.{body['secret']}", "branches": [SQL] * len(tx.branches)}

    def _submit(self, body: JSON) -> JSON:
        if (earlier := self._earlier(body)) and earlier.result:
            if earlier.submitted != body["branches"] and not earlier.blocks_key:
                raise Rejected(f"the key {body['key']!r} was used for other branches", "", "KEY_REUSED", 409)
            if not earlier.result.get("reason", {}).get("retry"):
                return earlier.result | {"replayed": True}
        tx = self._open(body)
        tx.submitted, tx.branches = body["branches"], [dict(branch) for branch in body["branches"]]
        try:
            return self._commit(tx, None)
        except BaseException:  # A stub has failed, which must not keep the key in progress.
            self._abort(tx, code="unavailable", retry=True)
            raise

    def _ask_about_key(self, verb: str, body: JSON) -> JSON:
        tx = self._by_key.setdefault(body["key"], _Transaction(identify(None)["txid"], blocks_key=True))
        if verb == "inquire" and not tx.result and not tx.blocks_key:
            return {"outcome": "undecided"}
        if tx.result and tx.result["outcome"] == "committed":
            if verb == "abort":
                raise Rejected(f"the key {body['key']!r} has committed", tx.txid, "TRANSACTION_COMMITTED", 409)
            return tx.result
        tx.blocks_key = True
        result = tx.result or self._abort(tx, code="client", detail=body.get("reason", ""))
        result["reason"]["retry"] = False
        return result

    def _enlist(self, tx: _Transaction, branch: JSON, early: bool) -> JSON:
        if tx.result:
            result_of(tx.result)  # This raises Aborted unless the transaction has committed.
            raise Rejected(f"transaction {tx.txid} has committed", tx.txid, "TRANSACTION_COMMITTED", 409)
        # Only a broker accepts several adds. The simulation knows no drivers, so it takes any participant for one.
        for other in (other for other in tx.branches if other["participant"] == branch["participant"]):
            if early or "voted" in other or "json" not in other or "json" not in branch:
                message = f"participant {branch['participant']!r} already has a branch; combine its work into one"
                raise Rejected(message, tx.txid, "DUPLICATE_BRANCH", 409)
        if early and (refusal := self._vote(tx, branch)):
            result_of(refusal)
        tx.branches.append(branch)
        return branch if "json" in branch else SQL

    def _call(self, branch: JSON, caller: str) -> Any:
        name = branch["participant"]
        if not (function := self._participants.get(name)):
            raise Refused(
                f"{caller} has no result for participant {name!r}, because this test does not call decree; "
                f"provide one with decree.simulate({name}=lambda payload: ...)"
            )
        return function(branch["json"])

    def _vote(self, tx: _Transaction, branch: JSON) -> JSON | None:
        """Sets the branch's result, or aborts the transaction and returns its result."""
        try:
            branch["result"], branch["voted"] = self._call(branch, "tx.prepare"), True
        except Aborted as no:
            name = branch["participant"]
            return self._abort(tx, code="vote", participant=name, detail=no.message, retry=no.retry, values=no.values)
        return None

    def _commit(self, tx: _Transaction, value: Any) -> JSON:
        branches = [branch for branch in tx.branches if "json" in branch]
        for branch in branches:
            stubbed = branch["participant"] in self._participants
            if stubbed and "voted" not in branch and (refusal := self._vote(tx, branch)):
                return refusal
        results = {branch["participant"]: branch["result"] for branch in branches if "voted" in branch}
        tx.result = {"txid": tx.txid, "outcome": "committed", "value": value, "results": results}
        self.committed += [(branch["participant"], branch["json"]) for branch in branches]
        return tx.result

    def _abort(self, tx: _Transaction, **reason: Any) -> JSON:
        tx.result = {"txid": tx.txid, "outcome": "aborted", "reason": reason}
        return tx.result


def simulate(**participants: Callable[[Any], Any]) -> Simulation:
    """Returns a context manager for tests. Inside it, blocks use ordinary transactions, and nothing calls a cluster.

    Each keyword names a participant. Its function gets the payload of tx.add, tx.prepare, submit or read, and
    returns the result or raises Aborted for a no vote. It is not awaited, even in an asynchronous block.
    """
    return Simulation(participants)


class IdleDriver(Driver):
    """A simulated branch has no statements of decree's, and its ORM does the commit or the rollback."""

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        pass

    async def finish(self) -> None:
        pass

    async def rollback(self) -> None:
        pass
