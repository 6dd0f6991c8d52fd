"""A substitute for the cluster in an application's tests. It gives no atomicity."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

from ._client import AsyncClient, Client
from ._drivers import Driver
from ._errors import Aborted, Refused
from ._messages import encode, identify, result_of
from ._protocol import JSON, Templates

# A simulated branch has no statements.
SQL = {"sql": {"dialect": "simulated"}}


class Simulation:
    """Records what the blocks would have sent to decree."""

    # This is not local to a thread, so that it also applies to a live server and to sync_to_async.
    active: ClassVar[Simulation | None] = None
    _module = "decree.django"

    def __init__(self, participants: Mapping[str, Callable[[Any], Any]] | None = None) -> None:
        #: The participant and the payload of each tx.add and tx.prepare that committed, in order.
        self.committed: list[tuple[str, Any]] = []
        self._participants = participants or {}
        self._keys: dict[str, JSON] = {}
        # What has been enlisted in each open transaction, and the last response about each one that has ended.
        self._open: dict[str, list[JSON]] = {}
        self._ended: dict[str, JSON] = {}

    def __enter__(self) -> Simulation:
        self._previous, type(self).active = type(self).active, self
        return self

    def __exit__(self, *_: object) -> None:
        type(self).active = self._previous


class SQLAlchemySimulation(Simulation):
    """A simulation for SQLAlchemy's blocks. Those of Django are not affected by it, nor the other way round."""

    active: ClassVar[Simulation | None] = None
    _module = "decree.sqlalchemy"


class IdleDriver(Driver):
    """A simulated branch has no statements of decree's, and its ORM does the commit or the rollback."""

    def start(self, statements: Sequence[str], begin: bool = False) -> None:
        pass

    async def finish(self) -> None:
        pass

    async def rollback(self) -> None:
        pass


class SimulatedAsyncClient(AsyncClient):
    def __init__(self, simulation: Simulation) -> None:
        self._templates, self._nodes = Templates(), []
        self.client = SimulatedClient(simulation)

    async def _call(self, path: str, body: JSON, txid: str, **options: Any) -> JSON:
        return self.client._post(path, body, txid, **options)


class SimulatedClient(Client):
    """Answers the calls of one attempt as a node would, in the basic protocol."""

    def __init__(self, simulation: Simulation) -> None:
        self._templates, self._nodes = Templates(), []  # It has no nodes, and reads no settings.
        self.simulation, self.key = simulation, ""

    def _post(self, path: str, body: JSON, txid: str, **options: Any) -> JSON:
        verb, body = path.rpartition(":")[2], json.loads(encode(body))
        if verb == "begin":
            return self.begin(body)
        if verb == "enlist":
            return self.enlist(txid, body["branch"] | {"early": "prepare" in body})
        if txid not in self.simulation._ended:
            if verb == "commit":
                self.commit(txid, body.get("value"))
            else:
                self.abort(txid, {"code": "client", "detail": body.get("reason", "")})
        return self.simulation._ended[txid]

    def begin(self, body: JSON) -> JSON:
        self.key = body.get("key", "")
        if self.key in self.simulation._keys:
            return self.simulation._keys[self.key] | {"replayed": True}
        txid = identify(None)["txid"]
        return {"txid": txid, "join": f"{txid}.{body['secret']}", "branches": [SQL for _ in body["external"]]}

    def enlist(self, txid: str, branch: JSON) -> JSON:
        if "json" not in branch:
            return SQL
        if branch["early"] and not self.vote(txid, branch):
            result_of(self.simulation._ended[txid])
        self.simulation._open.setdefault(txid, []).append(branch)
        return branch

    def vote(self, txid: str, branch: JSON) -> bool:
        """Sets the branch's result, or aborts the transaction and returns False."""
        name = branch["participant"]
        if not (function := self.simulation._participants.get(name)):
            if branch["early"]:
                raise Refused(
                    f"tx.prepare has no result for participant {name!r}, because this test does not call decree; "
                    f"provide one with {self.simulation._module}.simulate({name}=lambda payload: ...)"
                )
            return True
        try:
            branch["result"] = function(branch["json"])
        except Aborted as no:
            reason = {"code": "vote", "participant": name, "detail": no.message, "retry": no.retry, "values": no.values}
            self.abort(txid, reason)
            return False
        return True

    def commit(self, txid: str, value: Any) -> None:
        simulation = self.simulation
        branches = simulation._open.pop(txid, [])
        if all(branch["early"] or self.vote(txid, branch) for branch in branches):
            results = {branch["participant"]: branch["result"] for branch in branches if "result" in branch}
            simulation._ended[txid] = {"txid": txid, "outcome": "committed", "value": value, "results": results}
            simulation.committed += [(branch["participant"], branch["json"]) for branch in branches]
            if self.key:
                simulation._keys[self.key] = simulation._ended[txid]

    def abort(self, txid: str, reason: JSON) -> None:
        self.simulation._open.pop(txid, None)
        self.simulation._ended[txid] = {"txid": txid, "outcome": "aborted", "reason": reason}
