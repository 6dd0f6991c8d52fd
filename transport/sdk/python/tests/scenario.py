"""The application that the scenario suite in cmd/internal/tests/orm drives.

Usage: scenario.py STACK

STACK is a name in stacks.STACKS, or MODULE:CLASS for a class like those in stacks.py.

It reads one JSON request per line, runs the request's steps in a transaction block, and prints one
JSON response. DECREE_ENDPOINTS, ORDERS_URL and BILLING_URL name the cluster and the databases.
"""

import asyncio
import importlib
import json
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from contextvars import Context, copy_context

import bridge
from stacks import STACKS

import decree

OUTCOMES = {
    decree.Aborted: "aborted",
    decree.Unknown: "unknown",
    decree.Damaged: "damaged",
    decree.Rejected: "rejected",
    decree.Unavailable: "rejected",
    decree.Refused: "refused",
}

# The routes of the step "escape" that every stack has.
ROUTES = (
    "named",
    "second",
    "unnamed",
    "nested",
    "submit",
    "child",
    "child/without-context",
    "read",
    "bystander",
    "outlive",
)


class UserError(Exception):
    pass


class Interrupted(Exception):
    """Stands for a worker's time limit. SIGUSR2 raises it inside a block."""

    armed = False

    @classmethod
    def install_in_loop(cls):
        """Makes SIGUSR2 cancel the current task instead."""
        task = asyncio.current_task()

        def cancel():
            if cls.armed:
                task.cancel()
            emit({"interrupted": True})

        task.get_loop().add_signal_handler(signal.SIGUSR2, cancel)

    @classmethod
    def install(cls):
        # Python runs no handler while mysqlclient waits, so a thread acknowledges the signal.
        reader, writer = os.pipe()
        acknowledged = threading.Semaphore(0)

        def acknowledge():
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
            while os.read(reader, 1)[0] == signal.SIGUSR2:
                emit({"interrupted": True})
                acknowledged.release()

        def interrupt(*_):
            acknowledged.acquire()
            if cls.armed:
                raise cls("the time limit was exceeded")

        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer)
        signal.signal(signal.SIGUSR2, interrupt)
        threading.Thread(target=acknowledge, daemon=True).start()


def new_client(stack):
    """Returns a client that can run a function between PREPARE and the ORM's COMMIT."""

    class Client(stack.Client):
        before_commit = None

        def _post(self, path, *args, **options):
            if path.endswith(":commit") and self.before_commit:
                self.before_commit()
            return super()._post(path, *args, **options)

    return Client()


def readline():
    return sys.stdin.readline()


def emit(message):
    os.write(sys.stdout.fileno(), f"{json.dumps(message)}\n".encode())


class Run:
    """One execution of a request. offset is added to every row ID."""

    aborted = False

    def __init__(self, stack, client, request, offset):
        self.stack, self.client, self.request, self.offset = stack, client, request, offset
        self.response = {"ran": False, "runs": 0, "replayed": False, "reads": [], "hooks": [], "prepared": []}
        self.after_block = []

    def step(self, tx, step):
        stack, response = self.stack, self.response
        db, id = step.get("db"), step.get("id", 0) + self.offset
        match step["op"]:
            case "insert":
                field = step.get("note_from")
                stack.insert(db, id, str(response["prepared"][-1][field]) if field else step.get("note", ""))
            case "read":
                response["reads"].append(stack.read(db, id))
            case "sql":
                stack.sql(db, step["sql"])
            case "query":
                value = (stack.sql(db, step["sql"]) or [None])[0]
                response["reads"].append(None if value is None else str(value))
            case "swallow":
                with suppress(stack.error):
                    stack.insert_now(db, id, "duplicate")
            case "raise":
                raise UserError("the application failed")
            case "abort":
                tx.abort()
                self.aborted = True
            case "add":
                tx.add(step["participant"], step["json"])
            case "prepare":
                response["prepared"].append(tx.prepare(step["participant"], step["json"]))
            case "hook":
                stack.hook(tx, db, lambda: response["hooks"].append(stack.read_elsewhere(db, id)))
            case "late_write":
                write = stack.late_writer(db, id)
                self.client.before_commit = lambda: self.write_late(write)
            case "pause":
                emit({"paused": tx.header, "txid": tx.txid})
                readline()
            case "nested":
                pass
            case "escape":
                with decree.outside_transaction() if step.get("outside") else nullcontext():
                    self.escape(step["route"], id)
            case _:
                sys.exit(f"unknown step {step}")

    def escape(self, route, id):
        stack = self.stack

        def second():
            stack.insert_elsewhere("orders", id)

        match route:
            case "named":
                stack.insert("orders", id, "note")
            case "second":
                second()
            case "unnamed":
                stack.insert_elsewhere("billing", id)
            case "nested":
                stack.insert_in_own_block(self.client, id)
            case "submit":
                self.client.submit({"orders": {"name": "insert", "args": [id]}})
            case "child":
                stack.start(second)()
            case "child/without-context" | "bystander":
                stack.start(second, Context())()
            case "read":
                for db in stack.handles:
                    stack.read_elsewhere(db, id)
            case "outlive":
                context = copy_context()
                self.after_block.append(lambda: stack.start(second, context)())
            case _:
                getattr(stack, route.replace("/", "_").replace("-", "_"))(id)

    def write_late(self, write):
        try:
            write()
            self.response["late"] = "accepted"
        except Exception as error:
            if not isinstance(error, (decree.Refused, self.stack.error)):
                raise
            self.response["late"] = "rejected"

    def work(self, tx):
        runs = self.response["runs"] + 1
        self.response.update(ran=True, runs=runs, txid=tx.txid if tx else "")
        for step in self.request.get("steps") or []:
            try:
                if (step.get("run") or runs) == runs:
                    self.step(tx, step)
            except Exception as error:
                if not (step.get("catch") and isinstance(error, (decree.Error, UserError, self.stack.error))):
                    raise
        return self.request.get("value")

    def transact(self):
        stack, request = self.stack, self.request
        if request.get("read"):
            return {"outcome": "read", **vars(self.client.read(request["read"]))}
        handles = {db: stack.handles[db] for db in request.get("databases") or []}
        with ExitStack() as outer:
            if request.get("plain") or any(step["op"] == "nested" for step in request.get("steps") or []):
                for db in handles:
                    outer.enter_context(stack.plain(db))
            if request.get("plain"):
                return {"outcome": "committed", "value": self.work(None)}
            if request.get("isolation"):
                handles["isolation"] = request["isolation"]
            if request.get("lock_timeout_ms"):
                handles["lock_timeout"] = request["lock_timeout_ms"] / 1000
            Interrupted.armed = True
            if request.get("join"):
                with stack.join(request["join"], client=self.client, **handles) as tx:
                    value = self.work(tx)
                return {"outcome": "aborted" if self.aborted else "joined", "value": value}
            block = stack.block(client=self.client, timeout=(request.get("timeout_ms") or 30000) / 1000, **handles)
            if request.get("key") or request.get("attempts"):
                result = block.run(self.work, key=request.get("key") or None, attempts=request.get("attempts") or 1)
                return {"outcome": "committed", **vars(result)}
            with block as tx:
                value = self.work(tx)
            if not tx.result:
                return {"outcome": "aborted", "value": value}
            return {"outcome": "committed", **vars(tx.result), "value": value}

    def respond(self):
        try:
            try:
                self.response.update(self.transact())
            finally:
                Interrupted.armed = False
        except Interrupted as error:
            self.response.update(outcome="interrupted", error=str(error))
        except asyncio.CancelledError as error:
            outcome = decree.outcome_of(error)
            self.response.update(outcome="interrupted" if outcome in ("aborted", None) else outcome, error=repr(error))
            if outcome == "committed":
                self.response["txid"] = error.decree_txid
            elif outcome == "unknown" and self.request.get("join"):
                self.response["outcome"] = "joined"  # The block has prepared, and its caller decides.
        except decree.Error as error:
            self.response.update(outcome=OUTCOMES[type(error)], error=str(error), txid=error.txid)
            self.response["values"] = getattr(error, "values", None)
        except UserError as error:
            self.response.update(outcome="user_error", error=str(error))
        except self.stack.error as error:
            self.response.update(outcome="database_error", error=str(error))
        self.client.before_commit = None
        self.stack.end_request()
        for task in self.after_block:
            task()
        for step in self.request.get("after") or []:
            self.stack.reconnect()
            try:
                with self.stack.plain(step["db"]):
                    self.step(None, step)
            except self.stack.error as error:
                if not step.get("catch"):
                    self.response.update(outcome="database_error", error=f"after the block: {error}")
        return self.response


def repeat(stack, client, request, offsets):
    """Runs the request for each offset until it fails, and returns the last response."""
    for offset in offsets:
        response = Run(stack, client, request, offset).respond()
        if response["outcome"] != "committed":
            break
    return response


def repeat_concurrently(stack, urls, client, request):
    count, started = min(request["clients"], request["repeat"]), []
    barrier = bridge.Barrier if stack.asynchronous else threading.Barrier
    connected = barrier(count, lambda: started.append(time.perf_counter()))

    def work(number):
        try:
            # Django gives each thread its own connections.
            own = stack if isinstance(stack, STACKS["django"]) else type(stack)(urls)
            for db in urls:
                with own.plain(db):
                    own.read(db, 0)
        finally:
            connected.wait()
        response = repeat(own, client, request, range(number, request["repeat"], count))
        response["seconds"] = time.perf_counter() - started[0]
        own.close()
        return response

    with ThreadPoolExecutor(count) as pool:
        responses = (bridge.in_tasks if stack.asynchronous else pool.map)(work, range(count))
        return max(responses, key=lambda r: (r["outcome"] != "committed", r["seconds"]))


def serve(kind):
    global readline
    urls = {db: url for db in ("orders", "billing") if (url := os.environ.get(f"{db.upper()}_URL"))}
    stack = kind(urls)
    client = new_client(stack)
    if stack.asynchronous:
        readline = bridge.line_reader(sys.stdin)
        Interrupted.install_in_loop()
    else:
        Interrupted.install()
    routes = [*ROUTES, *(name.replace("_", "/", 1).replace("_", "-") for name in stack.routes)]
    emit({"ready": True, "routes": routes if hasattr(stack, "insert_elsewhere") else []})
    while line := readline():
        if line.isspace():  # This was meant to resume a pause that was interrupted.
            continue
        stack.reconnect()
        request, started = json.loads(line), time.perf_counter()
        if request.get("repeat") and (request.get("clients") or 1) > 1:
            response = repeat_concurrently(stack, urls, client, request)
        else:
            response = repeat(stack, client, request, range(request.get("repeat") or 1))
            response["seconds"] = time.perf_counter() - started
        emit(response)
    stack.close()


if __name__ == "__main__":
    module, _, name = sys.argv[1].rpartition(":")
    kind = getattr(importlib.import_module(module), name) if module else STACKS[name]
    if kind.asynchronous:
        bridge.run(serve, kind)
    else:
        serve(kind)
