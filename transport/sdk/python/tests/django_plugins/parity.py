"""Runs programs in transaction.atomic and in a block, and compares the rows, the caches, the hooks and the errors."""

import itertools
import socket
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from unittest import mock

from django.core.handlers.base import BaseHandler
from django.db import Error, OperationalError, connections, transaction
from django.http import HttpResponse
from django.test import RequestFactory, override_settings
from django_plugins import project

import decree

# Behind a pooler, Django's own transactions must use the databases in the same order as the blocks.
ALIASES = [alias for _, alias in sorted(project.ALIASES.items())]
ids = itertools.count(1)


def setUpModule():
    global models, pghistory, pgtrigger, reversion, elsewhere
    resources = ExitStack()
    unittest.addModuleCleanup(resources.close)
    project.start(resources)
    import pghistory
    import pgtrigger
    import reversion
    from django_plugins import models

    # Both caches keep a transaction's state in its thread.
    elsewhere = resources.enter_context(ThreadPoolExecutor(1))
    resources.callback(elsewhere.submit, connections.close_all)


def block(**options):
    return decree.django.atomic(**project.ALIASES, **options)


@contextmanager
def atomic():
    with transaction.atomic("billing"), transaction.atomic("default"):
        yield


def sql(statement, alias="default"):
    with connections[alias].cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0]


def cut(alias):
    with socket.socket(fileno=socket.dup(connections[alias].connection.fileno())) as copy:
        copy.shutdown(socket.SHUT_RDWR)


class Rows:
    """One cached row for each cache and database, and a log of what a program has observed."""

    def __init__(self):
        self.id, self.log = next(ids), []
        self.places = list(itertools.product((models.Cacheops, models.Cachalot), ALIASES))
        self.write("old")
        self.cached()

    def write(self, note="new"):
        for model, alias in self.places:
            model(id=self.id, note=note).save(using=alias)

    def cached(self):
        return [model.objects.using(alias).get(id=self.id).note for model, alias in self.places]

    def stored(self):
        return [sql(f"SELECT note FROM {m._meta.db_table} WHERE id = {self.id}", alias) for m, alias in self.places]

    def hook(self, name, alias="default"):
        transaction.on_commit(lambda: self.log.append(name), alias)

    def audit(self):
        events = models.Audited.pgh_event_model.objects.filter(id=self.id).order_by("pgh_id")
        versions = reversion.models.Version.objects.get_for_object_reference(models.Audited, self.id)
        rows = models.Audited.objects.filter(id=self.id)
        return list(events.values_list("pgh_label", "pgh_context__metadata")), versions.count(), rows.count()


def reads_its_writes(rows, _):
    rows.log += [rows.cached(), elsewhere.submit(rows.cached).result()]
    rows.hook("billing", "billing")
    transaction.on_commit(lambda: rows.log.append(rows.cached()))
    transaction.on_commit(lambda: rows.hook("registered by a hook"))


def raises(rows, _):
    rows.cached()
    raise ZeroDivisionError


def rolls_back(rows, tx):
    rows.cached()
    for alias in ALIASES:
        tx.abort() if tx else transaction.set_rollback(True, alias)


def uses_savepoints(rows, _):
    with atomic():
        rows.hook("kept")
    with suppress(ZeroDivisionError), atomic():
        rows.write("undone")
        rows.hook("undone")
        raises(rows, None)


def writes_in_a_hook(rows, _):
    transaction.on_commit(atomic()(lambda: rows.write("hook")))


def has_failing_hooks(rows, _):
    for robust in (True, False):
        transaction.on_commit(lambda: 1 / 0, "billing", robust=robust)
        rows.hook(f"after robust={robust}", "billing")


def violates_a_deferred_constraint(rows, _):
    models.Audited.objects.create(id=rows.id, parent_id=-1)


def keeps_history(rows, _):
    with reversion.create_revision(), pghistory.context(user="ann"):
        models.Audited.objects.create(id=rows.id)
    assert rows.audit() == ([("insert", {"user": "ann"})], 1, 1)


def is_stopped_by_a_trigger(rows, _):
    keeps_history(rows, None)
    models.Audited.objects.filter(id=rows.id).delete()


def ignores_a_trigger(rows, _):
    keeps_history(rows, None)
    with pgtrigger.ignore("django_plugins.Audited:keep"):
        models.Audited.objects.filter(id=rows.id).delete()


def loses_a_connection(rows, _):
    rows.cached()
    cut("default")
    sql("SELECT 1")


def closes_a_connection(rows, _):
    connections["default"].close()
    raise ZeroDivisionError


# Each program starts after a write and a hook. The values are the note that it leaves, and its exception.
PROGRAMS = {
    reads_its_writes: ("new", None),
    raises: ("old", "ZeroDivisionError"),
    rolls_back: ("old", None),
    uses_savepoints: ("new", None),
    writes_in_a_hook: ("hook", None),
    has_failing_hooks: ("new", "ZeroDivisionError"),
    violates_a_deferred_constraint: ("old", "IntegrityError"),
    keeps_history: ("new", None),
    is_stopped_by_a_trigger: ("old", "ProgrammingError"),
    ignores_a_trigger: ("new", None),
    loses_a_connection: ("old", "OperationalError"),
    closes_a_connection: ("old", "ZeroDivisionError"),
}


class PrimaryReplicaRouter:
    """Follows the example in Django's documentation."""

    def db_for_read(self, model, **hints):
        return "replica"

    def db_for_write(self, model, **hints):
        return "default"


class TransactionRouter(PrimaryReplicaRouter):
    """Reads from the primary during a transaction, as many projects do."""

    def db_for_read(self, model, **hints):
        return "default" if connections["default"].in_atomic_block else "replica"


class Parity(unittest.TestCase):
    def assert_fresh(self, rows, note):
        """Also checks later writes, which a cache misses if it believes that the transaction is still open."""
        self.assertEqual([rows.stored(), rows.cached(), elsewhere.submit(rows.cached).result()], [[note] * 4] * 3)
        rows.write("here")
        self.assertEqual([rows.cached(), elsewhere.submit(rows.cached).result()], [["here"] * 4] * 2)
        elsewhere.submit(rows.write, "there").result()
        self.assertEqual(rows.cached(), ["there"] * 4)

    def observe(self, program, manager):
        rows, raised = Rows(), None
        try:
            with manager as tx:
                rows.write()
                rows.hook("first")
                program(rows, tx)
        except (Error, ZeroDivisionError) as error:
            raised = type(error).__name__
        note, expected = PROGRAMS[program]
        self.assertEqual(raised, expected)
        self.assert_fresh(rows, note)
        return rows.log, rows.audit()

    def after_commit(self, function):
        """Returns a client that passes the response to :commit through a function."""

        class Client(decree.Client):
            def _post(self, path, *args, **options):
                answer = super()._post(path, *args, **options)
                return (path.endswith(":commit") and function(answer)) or answer

        client = Client()
        self.addCleanup(client.close)
        return client

    def test_the_caches_are_in_use(self):
        rows = Rows()
        with connections["default"].execute_wrapper(self.fail), connections["billing"].execute_wrapper(self.fail):
            self.assertEqual(rows.cached(), ["old"] * 4)

    def test_programs_have_the_same_effects(self):
        for program in PROGRAMS:
            with self.subTest(program.__name__):
                self.assertEqual(self.observe(program, atomic()), self.observe(program, block()))

    def test_programs_have_the_same_effects_in_a_simulation(self):
        for program in (reads_its_writes, raises, rolls_back, uses_savepoints, keeps_history):
            with self.subTest(program.__name__), decree.django.simulate():
                self.assertEqual(self.observe(program, atomic()), self.observe(program, block()))

    def test_a_replica_router_routes_as_it_does_in_atomic(self):
        def observe(manager, fails):
            rows, seen = models.Audited.objects.filter(id=(id := next(ids))), []
            with suppress(ZeroDivisionError), manager:
                models.Audited.objects.create(id=id, note="old")
                seen += [rows.db, rows.count(), rows.select_for_update().get().note, rows.update(note="new")]
                seen.append(models.Audited.objects.get_or_create(id=id)[1])
                transaction.on_commit(lambda: seen.append((rows.db, rows.count())))
                1 / (not fails)
            return seen, list(rows.values_list("note", flat=True))

        self.addCleanup(connections["replica"].close)
        for (router, count), fails in itertools.product(((PrimaryReplicaRouter, 0), (TransactionRouter, 1)), (0, 1)):
            with self.subTest(router), override_settings(DATABASE_ROUTERS=[router()]), self.assertNoLogs("decree"):
                seen, notes = native = observe(atomic(), fails)
                self.assertEqual((seen[1], notes), (count, [] if fails else ["new"]))
                self.assertEqual(observe(block(), fails), native)

    def test_views_respond_as_they_do_with_atomic_requests(self):
        from rest_framework.decorators import api_view
        from rest_framework.exceptions import NotFound

        def swallows():
            for alias in ALIASES:
                self.assertRaises(Error, sql, "SELECT 1/0", alias)

        @api_view()
        def view(_, rows, then):
            rows.write()
            then()
            return HttpResponse(status=404)

        cases = [(mock.Mock(), "new"), (mock.Mock(side_effect=NotFound), "old"), (swallows, "old")]
        for (then, note), handler in itertools.product(cases, (view, block()(view))):
            rows = Rows()
            response = BaseHandler().make_view_atomic(handler)(RequestFactory().get("/"), rows, then)
            self.assertEqual(response.status_code, 404)
            self.assert_fresh(rows, note)

    def test_a_view_that_handles_a_no_vote_returns_its_response(self):
        @block()
        def view(rows):
            rows.write()
            overdraft = {"ops": [{"op": "add", "key": "empty", "amount": -1, "min": 0}]}
            self.assertRaises(decree.Aborted, decree.current().prepare, "bank-a", overdraft)
            return HttpResponse(status=402)

        rows = Rows()
        self.assertEqual(view(rows).status_code, 402)
        self.assert_fresh(rows, "old")

    def test_a_commit_reaches_the_caches_although_the_connection_is_lost(self):
        rows = Rows()
        # With one database, the library itself sends an empty COMMIT.
        one = decree.django.atomic(orders="default", client=self.after_commit(lambda _: cut("default")))
        self.enterContext(mock.patch.dict(connections["billing"].settings_dict, DECREE_OUTSIDE_TRANSACTION=True))
        with self.assertLogs("decree"), one:
            rows.write()
            rows.hook("hook")
        self.assertEqual(rows.log, ["hook"])
        self.assert_fresh(rows, "new")

    def test_a_commit_reaches_the_caches_although_djangos_own_calls_fail(self):
        for method in ("_commit", "_set_autocommit"):  # On MySQL, both are round trips.
            rows = Rows()
            with self.assertLogs("decree"), ExitStack() as patches, block():
                rows.write()
                rows.hook("hook")
                patches.enter_context(mock.patch.object(connections["default"], method, side_effect=OperationalError))
            self.assertEqual(rows.log, ["hook"])
            self.assert_fresh(rows, "new")

    def test_an_unknown_outcome_or_damage_invalidates_the_caches_and_runs_no_hooks(self):
        def lose(answer):
            raise decree.Unknown("lost", answer["txid"])

        for error, function in ((decree.Unknown, lose), (decree.Damaged, lambda a: a | {"damage": "heuristic-hazard"})):
            rows = Rows()
            with self.assertRaises(error), block(client=self.after_commit(function)):
                rows.write()
                rows.hook("hook")
            self.assert_fresh(rows, "new")
            self.assertEqual(rows.log, [])

    def test_a_joined_block_invalidates_the_caches_and_does_not_publish_its_reads(self):
        for note in ("new", "old"):
            rows = Rows()
            with decree.django.atomic() as caller:
                with decree.django.join(caller.header, **project.ALIASES):
                    rows.write()
                    rows.cached()
                if note == "old":
                    caller.abort()
            self.assert_fresh(rows, note)

    def test_a_connection_that_the_application_has_given_back_is_not_rolled_back(self):
        with ExitStack() as patches, block() as tx:
            returned = connections["default"].connection
            connections["default"].close()
            rollback = patches.enter_context(mock.patch.object(returned, "rollback"))
            tx.abort()
        rollback.assert_not_called()

    def test_a_block_is_refused_if_django_lacks_a_private_name(self):
        for name in ("needs_rollback", "run_on_commit", "savepoint_ids", "closed_in_transaction", "atomic_blocks"):
            with self.subTest(name), mock.patch.dict(vars(connections["default"])):
                del vars(connections["default"])[name]
                self.assertRaisesRegex(decree.Refused, rf"Django \d.*\.{name},", block().run, self.fail)

    def test_a_view_does_not_commit_if_rest_framework_lacks_a_private_name(self):
        from rest_framework.response import Response

        rows, response = Rows(), Response(status=400)
        del response.exception
        self.assertRaisesRegex(decree.Refused, r"Response\.exception", block()(lambda: rows.write() or response))
        self.assert_fresh(rows, "old")

    def test_a_late_write_below_the_orm_does_not_commit(self):
        rows = Rows()

        def write(_):
            connections["default"].connection.execute("UPDATE django_plugins_cacheops SET note = 'late'")

        with block(client=self.after_commit(write)):
            rows.write()
        self.assert_fresh(rows, "new")

    def test_more_workers_than_the_pooler_has_connections_get_the_same_effects(self):
        programs = [writes_in_a_hook, violates_a_deferred_constraint, rolls_back, keeps_history]

        def work(program, reverse):
            rows = Rows()
            with suppress(Error), decree.django.atomic(**dict(sorted(project.ALIASES.items(), reverse=reverse))) as tx:
                rows.write()
                program(rows, tx)
            # django-cachalot is left out, because its concurrent writers can overwrite a newer invalidation.
            notes = {*rows.stored(), *rows.cached()[:2]}
            connections.close_all()
            self.assertEqual(notes, {PROGRAMS[program][0]})

        with ThreadPoolExecutor(8) as workers:
            list(workers.map(lambda case: work(*case), itertools.product(programs * 2, (False, True))))
