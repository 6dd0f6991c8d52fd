"""Tests of labels: what the library sends, and that a cluster finds a transaction by them."""

import asyncio
import hashlib
import json
import os
import unittest
import urllib.request
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import bridge
import databases
import fastapi
import sqlalchemy as sa
import stacks
from block_rules import requests
from databases import URLS, ids
from sqlalchemy import orm

import decree

setUpModule = databases.set_up_module


def find(order):
    """Returns the labels of the transactions that have the label order."""
    node = os.environ["DECREE_ENDPOINTS"].split(",")[0]
    with urllib.request.urlopen(f"{node}/v1/transactions?labels=order={order}") as response:
        return [found["labels"] for found in json.load(response).get("transactions", [])]


class Sync(bridge.InLoop, unittest.TestCase):
    kind = stacks.Psycopg

    def setUp(self):
        self.stack, self.order = self.kind({"orders": URLS["orders"]}), next(ids)
        self.addCleanup(self.stack.close)
        self.client = self.enterContext(self.stack.Client())

    def block(self, **options):
        return self.stack.block(client=self.client, **self.stack.handles, **options)

    def test_a_transaction_is_found_however_it_ends(self):
        for name, end in {
            "commit": lambda _: None,
            "error": lambda _: 1 / 0,
            "abort": lambda tx: tx.abort(),
            "declined prepare": lambda tx: tx.prepare("flaky", {}),
            "declined add": lambda tx: tx.add("flaky", {}),
        }.items():
            with self.subTest(name):
                order = next(ids)
                with suppress(ZeroDivisionError, decree.Aborted), self.block(labels={"shop": "eu", "n": 1}) as tx:
                    tx.label(order=order, n=2)
                    end(tx)
                self.assertEqual(find(order), [{"shop": "eu", "n": "2", "order": str(order)}])
                self.assertRaises(decree.Refused, tx.label, late=1)

    def test_a_submission_is_found_and_its_labels_are_not_part_of_its_key(self):
        for n in (1, 2):
            result = self.client.submit({"courier": {}}, key=f"k{self.order}", labels={"order": self.order, "n": n})
        self.assertEqual((result.replayed, find(self.order)), (True, [{"order": str(self.order), "n": "1"}]))
        self.assertRaisesRegex(TypeError, "mapping", self.client.submit, {"courier": {}}, labels=["order=1"])

    def test_labels_cost_no_call_and_are_sent_only_if_there_are_new_ones(self):
        def sent_by(work, **options):
            with requests() as sent:
                self.block(**options).run(work, key=f"k{next(ids)}")
            return list({verb: body.get("labels") for verb, body in sent}.items())

        self.assertEqual(sent_by(lambda _: None), [("begin", None), ("commit", None)])
        self.assertEqual(sent_by(lambda _: None, labels={"a": 1}), [("begin", {"a": "1"}), ("commit", None)])
        self.assertEqual(sent_by(lambda tx: tx.label(b=2)), [("begin", None), ("commit", {"b": "2"})])

    def test_a_value_can_change_back_to_that_of_begin(self):
        with self.block(labels={"order": self.order, "step": "a"}) as tx:
            tx.label(step="b")
            tx.prepare("courier", {})
            tx.label(step="a")
        self.assertEqual(find(self.order)[0]["step"], "a")

    def test_a_joined_block_sends_none(self):
        with self.block(labels={"order": self.order}) as tx, requests() as sent:
            with self.stack.join(tx.header, client=self.client, labels={"a": 1}) as joined:
                joined.label(b=2)
                joined.add("courier", {})
            self.assertEqual(
                [body for _, body in sent if "labels" in body and "secret" in body and "branch" in body], []
            )
        self.assertEqual(find(self.order), [{"order": str(self.order)}])

    def test_an_invalid_label_fails_the_block_but_not_its_abort(self):
        with self.assertRaisesRegex(decree.Rejected, "dump"), self.block() as tx:
            self.stack.insert("orders", self.order, "note")
            tx.label(order=self.order, dump="\ud800" * 10_000_000)
        self.assertEqual(databases.admin.execute(databases.PREPARED).fetchall(), [])
        self.assertIsNone(self.stack.read_elsewhere("orders", self.order))

    def test_a_participant_can_still_be_named_labels(self):
        with decree.simulate(), self.stack.block(labels=self.stack.handles["orders"]) as tx:
            self.assertEqual(list(tx._branches), ["labels"])


class Async(Sync):
    kind = stacks.Asyncpg


def post(app, path, headers=()):
    sent = []

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": list(headers)}
    asyncio.run(app(scope, asyncio.Event().wait, send))
    return sent[0]["status"], json.loads(sent[1]["body"])


def get_session():
    with orm.Session(databases.engines["orders"]) as session:
        yield session


Session = Annotated[Any, fastapi.Depends(get_session)]


class FastAPI(unittest.TestCase):
    def labels(self, title="shop", **options):
        app, router, order = fastapi.FastAPI(title=title), fastapi.APIRouter(), next(ids)
        atomic = decree.fastapi.transaction(orders=Session, **options)

        @router.post("/orders/{id}")
        def place(id: int, tx: Annotated[Any, fastapi.Depends(atomic)]):
            tx.label(order=id)

        app.include_router(router, prefix="/v1/{tenant}")
        self.assertEqual(post(app, f"/v1/acme/orders/{order}")[0], 200)
        (found,) = find(order)
        del found["order"]
        return found

    def test_the_dependency_sets_the_application_and_the_route_template(self):
        self.assertEqual(self.labels(), {"app": "shop", "route": "POST /v1/{tenant}/orders/{id}"})

    def test_the_labels_of_the_application_win(self):
        self.assertEqual(self.labels(labels={"app": "mine"})["app"], "mine")
        many = {"order": "", **{f"n{i}": "1" for i in range(15)}}
        self.assertEqual(len(self.labels(labels=many)), 15)

    def test_a_long_title_is_shortened(self):
        self.assertEqual(self.labels("x" + "é" * 200)["app"], "x" + "é" * 127)

    def test_the_recipe_in_the_manual_runs_a_key_once_and_labels_it(self):
        page = (Path(__file__).resolve().parents[4] / "docs/build/sqlalchemy.md").read_text()
        order = next(ids)

        class Crud:
            def create_order(self, session, _user):
                session.execute(sa.text("INSERT INTO item VALUES (:id, 'note')"), {"id": order})
                session.commit()
                return type("Order", (), {"id": order})

            def create_invoice(self, *_):
                pass

        def get_billing():
            with orm.Session(databases.engines["billing"]) as session:
                yield session

        names = vars(fastapi) | {"Annotated": Annotated, "decree": decree, "crud": Crud(), "OrdersSession": Session}
        names["hashlib"] = hashlib
        names["BillingSession"] = Annotated[Any, fastapi.Depends(get_billing)]
        names["CurrentUser"] = Annotated[Any, fastapi.Depends(lambda: type("User", (), {"id": 1}))]
        exec(page[page.index('app = FastAPI(title="shop"') :].partition("```")[0], names)
        headers = [(b"idempotency-key", "é".encode() * 300)]
        for _ in range(2):
            self.assertEqual(post(names["app"], "/orders", headers), (201, {"order": order}))
        self.assertEqual(find(order), [{"app": "shop", "route": "POST /orders", "order": str(order)}])
