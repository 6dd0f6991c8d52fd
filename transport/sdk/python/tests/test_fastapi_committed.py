"""Tests of decree.fastapi by default and with committed_only=True, which save only what the code has committed."""

import os
import random
import warnings
from contextlib import contextmanager, suppress
from typing import Annotated, Any

import bridge
import databases
import sqlalchemy as sa
import test_fastapi as base
from databases import ids
from fastapi import Depends, FastAPI, HTTPException
from fastapi.responses import JSONResponse
from test_fastapi import BOTH, NEITHER, Item, create, notes, place_declined_order, place_order

import decree

setUpModule = databases.set_up_module
# A program's rows have these offsets from its first ID.
ROWS = range(3)


def add(session, id, note):
    session.add(Item(id=id, note=note))


def change(session, id, note):
    if item := session.get(Item, id):
        item.note += note


def delete(session, id, _):
    if item := session.get(Item, id):
        session.delete(item)


def update(session, id, note):
    session.connection().execute(sa.update(Item).where(Item.id == id).values(note=note))


def add_in_begin(session, id, note):
    with session.begin():
        add(session, id, note)


def add_in_savepoint(session, id, note):
    with session.begin_nested():
        add(session, id, note)


def end_savepoint(method):
    return lambda session, *_: (savepoint := session.get_nested_transaction()) and getattr(savepoint, method)()


def call(method):
    return lambda session, *_: getattr(session, method)()


OPERATIONS = {
    **{function.__name__: function for function in (add, change, delete, update, add_in_begin, add_in_savepoint)},
    **{name: call(name) for name in ("flush", "commit", "rollback", "close", "begin_nested")},
    **{f"{name} savepoint": end_savepoint(name) for name in ("commit", "rollback")},
}


@contextmanager
def committing(session):
    yield session
    session.commit()


def generate(rng):
    names = [*OPERATIONS, "add", "add", "change", "flush", "commit", "commit", "commit"]
    steps = range(rng.randrange(4, 20))
    return [(rng.choice(names), rng.choice(("orders", "billing")), rng.choice(ROWS)) for _ in steps]


def interpret(program, sessions, first):
    """Returns the exception of each step, and whether its session was then in a transaction and a savepoint."""
    seen, objects = [], []
    for number, (name, db, row) in enumerate(program):
        session, error = sessions[db], None
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", sa.exc.SAWarning)  # Some programs add a row twice.
                OPERATIONS[name](session, first + row, str(number))
        except sa.exc.SQLAlchemyError as raised:
            error = type(raised)
        objects += session  # The result must not depend on when the collector empties the identity map.
        seen.append((error, session.in_transaction(), session.in_nested_transaction()))
    return seen


class Sync(base.Sync):
    mode = True

    def test_generated_programs_have_the_same_effects_as_without_the_dependency(self):
        seed = int(os.environ.get("SEED") or random.randrange(2**32))
        rng, seen = random.Random(seed), []

        def work(r):
            seen.append(interpret(program, vars(r), r.id))
            return JSONResponse("", 200)

        self.serve(work, first=True)
        for _ in range(int(os.environ.get("PROGRAMS", 20))):
            program, results = generate(rng), []
            for overrides in ({self.atomic: lambda: None}, {}):
                self.app.dependency_overrides = overrides
                first, *_ = [next(ids) for _ in ROWS]
                response = bridge.wait(self.request(first))
                self.assertIsNone(response.error, f"SEED={seed}: {program}")
                results.append((seen.pop(), [notes(first + row) for row in ROWS]))
            self.assertEqual(*results, f"SEED={seed}: {program}")

    def test_saves_only_what_the_code_has_committed(self):
        def declined(r):
            add(r.orders, r.id, "declined")
            r.orders.flush()

        def masked(r):
            place_order(r).note = "****"

        def rolled_back(r):
            masked(r)
            r.orders.flush()
            r.orders.rollback()

        def recovered(r):
            place_order(r)
            r.billing.expunge_all()
            self.assertRaises(sa.exc.IntegrityError, create, r.billing, r.id)
            r.billing.rollback()
            change(r.billing, r.id, "!")
            r.billing.commit()

        def one_session(r):
            declined(r)
            create(r.billing, r.id)

        for work, written in {
            declined: NEITHER,
            masked: BOTH,
            rolled_back: BOTH,
            recovered: ["note", "note!"],
            one_session: [None, "note"],
        }.items():
            with self.subTest(work.__name__), self.assertNoLogs("decree"):
                self.serve(lambda r, work=work: work(r) or JSONResponse("", 402))
                self.assertEqual(notes(self.post(402, written).id), written)

    def test_false_saves_every_change_and_a_participant_can_have_the_name_of_the_setting(self):
        def work(r):
            add(r.orders, r.id, "note")
            return JSONResponse("", 402)

        self.serve(work, committed_only=False)
        self.post(402, ["note", None])
        self.serve(lambda r: create(r.orders, r.id), dependency=self.dependency(committed_only=self.Orders))
        with decree.sqlalchemy.simulate():
            self.post(201, ["note", None])

    def serve_default(self, work, status):
        self.serve(lambda r: (work(r), JSONResponse("", status))[1], dependency=self.dependency(**self.sessions))

    def test_the_default_discards_uncommitted_changes_only_behind_an_error_response(self):
        def flushed(r):
            add(r.orders, r.id, "note")
            r.orders.flush()

        def below_the_orm(session, id):
            session.connection().connection.cursor().execute(f"INSERT INTO item VALUES ({id}, 'note')")

        databases.admin.execute("CREATE OR REPLACE FUNCTION wipe() RETURNS void LANGUAGE sql AS 'DELETE FROM item'")
        for name, work in {
            "function": lambda r: r.orders.scalar(sa.text("SELECT wipe()")),
            "driver on PostgreSQL": lambda r: below_the_orm(r.orders, r.id),
            "driver in the other database": lambda r: below_the_orm(r.billing, r.id),
            "flushed": flushed,
            "pending": lambda r: add(r.billing, r.id, "note"),
            "changed": lambda r: change(r.orders, self.user, "!"),
            "deleted": lambda r: r.orders.delete(r.user),
            "statement": lambda r: update(r.orders, self.user, "!"),
            "released savepoint": lambda r: add_in_savepoint(r.orders, r.id, "note"),
            "before a rolled back savepoint": lambda r: flushed(r) or r.orders.begin_nested().rollback(),
        }.items():
            with self.subTest(name):
                for status in (201, 303):
                    self.serve_default(work, status)
                    self.assertRegex(str(self.post(500, NEITHER).error), "success.*committed_only=False")
                self.serve_default(work, 402)
                self.assertIsNone(self.post(402, NEITHER).error)
                self.assertEqual(notes(self.user)[0], "ada")
        self.serve_default(lambda r: flushed(r) or r.tx.add("courier", {}), 402)
        self.assertRegex(str(self.post(500, NEITHER).error), "other branches")
        self.serve_default(lambda r: flushed(r) or r.tx.add("courier", {}) or r.tx.abort(), 200)
        self.post(200, NEITHER)

    def test_the_default_accepts_a_success_that_loses_nothing(self):
        def duplicate_in_savepoint(r):
            with suppress(sa.exc.IntegrityError), r.orders.begin_nested():
                r.orders.expunge_all()
                add(r.orders, self.user, "duplicate")

        for name, work in {
            "nothing": lambda _: None,
            "row lock": lambda r: r.orders.refresh(r.user, with_for_update=True),
            "function": lambda r: r.orders.scalar(sa.text("SELECT version()")),
            "connection": lambda r: [s.connection().exec_driver_sql("SELECT 1") for s in (r.orders, r.billing)],
            "same value": lambda r: setattr(r.user, "note", r.user.note),
            "rollback": lambda r: update(r.orders, self.user, "!") or r.orders.rollback(),
            "failed savepoint": duplicate_in_savepoint,
        }.items():
            with self.subTest(name):
                self.serve_default(lambda r, work=work: place_order(r) and work(r), 200)
                self.post(200, BOTH)

    def test_the_default_saves_what_a_dependency_would_commit_after_its_yield(self):
        def direct(orders: self.Orders):
            yield orders
            orders.commit()

        def in_helper(orders: self.Orders):
            with committing(orders) as session:
                yield session

        def in_begin(orders: self.Orders):
            with orders.begin():
                yield orders

        class Instance:
            helper = staticmethod(committing)

            def __call__(this, orders: self.Orders):
                yield from direct(orders)

        def in_method(orders: self.Orders):
            with Instance.helper(orders) as session:
                yield session

        for dependency in () if self.stack.asynchronous else (direct, in_helper, in_begin, Instance(), in_method):
            with self.subTest(dependency):
                atomic = self.dependency(orders=Depends(dependency), billing=self.Billing)
                self.serve(
                    lambda r: add(r.orders, r.id, "note") or create(r.billing, r.id), dependency=atomic, first=True
                )
                self.assertIsNone(self.post(201, BOTH).error)

    def test_the_default_does_not_take_a_possible_commit_after_a_yield_for_a_certain_one(self):
        def conditional(orders: self.Orders):
            yield orders
            if orders.info.get("accepted"):
                orders.commit()

        def of_another_session(orders: self.Orders, billing: self.Billing):
            yield orders
            billing.commit()

        def dry_run(orders: self.Orders):
            with orders.begin():
                yield orders
                if not orders.info.get("accepted"):
                    orders.rollback()

        for dependency in () if self.stack.asynchronous else (conditional, of_another_session, dry_run):
            with self.subTest(dependency.__name__):
                atomic = self.dependency(orders=Depends(dependency))
                self.serve(
                    lambda r: add(r.orders, r.id, "note") or JSONResponse("", 402), dependency=atomic, first=True
                )
                self.assertEqual(notes(bridge.wait(self.request(next(ids))).id), NEITHER)
                self.serve(
                    lambda r: add(r.orders, r.id, "note") or JSONResponse("", 200), dependency=atomic, first=True
                )
                self.assertRegex(str(self.post(500, NEITHER).error), "committed_only=False")

    def test_a_failure_undoes_the_commits_of_helpers(self):
        def reject(_):
            raise HTTPException(409)

        for status, end in (
            (402, lambda r: r.tx.add("flaky", {})),
            (409, reject),
            (400, lambda r: r.tx.abort() or JSONResponse("", 400)),
            (500, lambda r: r.orders.connection().commit()),
        ):
            with self.subTest(status):
                items = []
                self.serve(lambda r, end=end, items=items: items.append(place_order(r)) or end(r) or items[0])
                self.assertEqual(notes(self.post(status, NEITHER).id), NEITHER)
                self.assertTrue(sa.inspect(items[0]).transient)

    def test_after_commit_listeners_wait_for_the_outcome(self):
        def work(r, end):
            sa.event.listen(r.orders, "after_commit", lambda _: seen.append(notes(r.id)))
            create(r.orders, next(ids))
            return end(r)

        for end, status, written, expected in (
            (place_order, 201, BOTH, [BOTH]),
            (place_declined_order, 402, NEITHER, []),
        ):
            seen = []
            self.serve(lambda r, end=end: work(r, end))
            self.post(status, written)
            self.assertEqual(seen, expected)

    def test_changes_before_the_block_share_its_outcome(self):
        for end, note in ((lambda r: r.orders.rollback() or place_order(r), "ada"), (place_order, "seen")):
            self.serve(end, lambda r: setattr(r.user, "note", "seen"))
            self.post(201, BOTH)
            self.assertEqual(notes(self.user)[0], note)

    def test_refuses_an_earlier_write_that_cannot_join_the_branch(self):
        def write(r):
            r.user.note = "seen"
            r.orders.flush()

        self.serve(place_order, write)
        self.assertRegex(str(self.post(500, NEITHER).error), "list decree's dependency before")
        self.serve(place_order, write, first=True)
        self.post(201, BOTH)

    def test_a_dependency_that_commits_after_the_block_is_not_ignored(self):
        def serve(work):
            async def late(orders: self.Orders):
                session = getattr(orders, "sync_session", orders)
                yield
                await bridge.spawn(session.commit)

            self.app = FastAPI(dependencies=[Depends(late), Depends(self.transaction(**self.sessions))])

            @self.app.post("/{id}")
            @self.handler
            def endpoint(id: int, orders: self.Orders):
                work(getattr(orders, "sync_session", orders), id)

            return bridge.wait(self.request(next(ids)))

        response = serve(lambda session, id: add(session, id, "note") or session.flush())
        self.assertRegex(str(response.error), "has discarded the writes")
        self.assertEqual(notes(serve(lambda session, id: add(session, id, "note")).id)[0], "note")
        with self.assertNoLogs("decree"):
            self.assertIsNone(serve(create).error)

    def test_refuses_at_startup_a_session_dependency_that_commits_after_its_yield(self):
        def before(session):
            session.commit()
            yield session

        def after(session):
            yield session
            session.commit()

        async def async_before(session):
            await session.connection()
            await session.commit()
            yield session

        async def async_after(session):
            yield session
            await session.commit()

        for dependency in before, async_before:
            decree.fastapi.transaction(orders=Depends(dependency), committed_only=True)
        for dependency in after, async_after:
            decree.fastapi.transaction(orders=Depends(dependency))
            with self.assertRaisesRegex(decree.Refused, "commits after its yield"):
                decree.fastapi.transaction(orders=Depends(dependency), committed_only=True)

    def test_refuses_a_session_that_a_dependency_commits_with_begin(self):
        async def in_begin(session: Annotated[Any, Depends(self.get_session(self.stack.others["orders"]))]):
            with getattr(session, "sync_session", session).begin():
                yield session

        self.serve(place_order, first=True)
        self.app.dependency_overrides[self.Orders.__metadata__[0].dependency] = in_begin
        self.assertRegex(str(self.post(500, NEITHER).error), "committed_only=False")

    def test_refuses_another_block_on_the_session(self):
        def work(r):
            r.orders.commit()
            decree.sqlalchemy.transaction(orders=r.orders).run(self.fail)

        self.serve(work)
        self.assertRegex(str(self.post(500, NEITHER).error), "nested block")

    def test_the_isolation_level_covers_the_user(self):
        def work(r):
            self.assertEqual(r.orders.scalar(sa.text("SHOW transaction_isolation")), "repeatable read")
            r.user.note += "+request"
            return place_order(r)

        update = f"UPDATE item SET note = 'concurrent' WHERE id = {self.user}"
        self.serve(work, lambda _: databases.admin.execute(update), isolation="repeatable read")
        self.post(201, BOTH)
        self.assertEqual(notes(self.user)[0], "concurrent+request")

    # These are about a transaction that the block continues, or a block that is not the dependency.
    test_keeps_a_tenant_that_was_set_before_the_block = None
    test_overrides_apply_to_the_sessions_and_to_the_dependency = None
    test_a_block_in_an_own_dependency_ends_before_the_response = None
    test_a_block_in_an_own_dependency_keeps_an_error_response = None
    test_a_block_in_an_own_dependency_is_refused_before_a_background_task_or_a_stream = None
    test_a_block_in_an_own_dependency_refuses_the_write_of_a_second_session = None


class Async(Sync, base.Async):
    pass
