"""That project's tests, which run without a cluster. test_django_suites runs them with both test runners."""

from contextlib import suppress
from unittest import mock

import pytest
import shop
from asgiref.sync import async_to_sync
from django.core.handlers.base import BaseHandler
from django.core.handlers.exception import convert_exception_to_response
from django.db import DatabaseError, connection, connections, transaction
from django.http import Http404, HttpResponse
from django.test import RequestFactory, TestCase, TransactionTestCase
from rest_framework.decorators import api_view
from rest_framework.exceptions import ValidationError

import decree


class InTestCase(TestCase):
    databases = "__all__"

    @classmethod
    def setUpTestData(cls):
        shop.create_tables()

    def test_a_view_writes_and_its_hooks_wait_for_the_capture(self):
        with self.captureOnCommitCallbacks(execute=True):
            self.assertEqual(self.client.post("/checkout/1").json(), {"order": 1})
            self.assertNotIn(1, shop.mails)
        self.assertEqual((shop.rows(), shop.mails[-1]), ([[1], [1]], 1))

    def test_a_request_labels_its_blocks_and_no_later_ones(self):
        with decree.simulate() as simulation:
            self.client.post("/checkout/1")
            async_to_sync(self.async_client.post)("/checkout/2")
            shop.block().run(lambda _: None)
        self.assertEqual(simulation.labels, [{"app": "shop", "route": "POST /checkout/<int:id>"}] * 2 + [{}])

    def test_an_exception_that_rest_framework_turns_into_a_response_aborts(self):
        def reject(request):
            shop.write(1)
            raise ValidationError("sold out")

        view = shop.block()(api_view(["POST"])(reject))
        for atomic_requests in (True, False):
            with mock.patch.dict(connection.settings_dict, ATOMIC_REQUESTS=atomic_requests):
                self.assertEqual((view(RequestFactory().post("/")).status_code, shop.rows()), (400, [[], []]))

    def test_set_rollback_aborts_and_only_an_error_response_is_returned(self):
        @shop.block()
        def view(status):
            shop.write(1)
            transaction.set_rollback(True)
            return HttpResponse(status=status)

        self.assertEqual(view(409).status_code, 409)
        self.assertRaisesRegex(transaction.TransactionManagementError, r"abort\(\)", view, 200)
        self.assertEqual(shop.rows(), [[], []])

    def test_a_handled_decline_returns_an_error_response_and_another_page_needs_abort(self):
        @shop.block()
        def view(status, abort=False):
            shop.write(1)
            transaction.on_commit(self.fail)
            self.assertRaises(decree.Aborted, decree.current().prepare, "payments", {})
            if abort:
                decree.current().abort()
            return HttpResponse(status=status)

        decline = mock.Mock(side_effect=decree.Aborted("declined"))
        with decree.django.simulate(payments=decline), self.captureOnCommitCallbacks(execute=True):
            self.assertEqual(view(402).status_code, 402)
            for status in (200, 302):
                self.assertRaisesRegex(decree.Aborted, r"declined.*abort\(\)", view, status)
                self.assertEqual(view(status, abort=True).status_code, status)
        self.assertEqual(shop.rows(), [[], []])

    def test_a_payment_does_not_commit_if_the_framework_swallows_the_failure_of_its_order(self):
        shop.write(1)
        for id, page, paid in ((1, b"try again", []), (2, b"thank you", [("payments", {"order": 2})])):
            with decree.django.simulate(payments=lambda _: {}) as simulation:
                self.assertEqual((self.client.post(f"/pay/{id}").content, simulation.committed), (page, paid))
        self.assertEqual(shop.rows(), [[1, 2], [1, 2]])

    def test_an_exception_undoes_only_the_block(self):
        shop.write(1)
        with self.captureOnCommitCallbacks() as hooks, self.assertRaises(ZeroDivisionError), shop.block():
            transaction.on_commit(self.fail)
            shop.write(2)
            raise ZeroDivisionError
        self.assertEqual((shop.rows(), hooks), ([[1], [1]], []))

    def test_a_key_is_replayed_within_one_test(self):
        results = [shop.block().run(lambda _: shop.write(1) or 7, key="order") for _ in range(2)]
        self.assertEqual([(result.value, result.replayed) for result in results], [(7, False), (7, True)])

    test_a_key_is_free_in_the_next_test = test_a_key_is_replayed_within_one_test

    def test_what_fails_in_production_fails_here(self):
        def swallow(_):
            with suppress(DatabaseError):
                shop.sql("orders", "SELECT 1/0")

        for error, work in (
            (decree.Refused, lambda _: shop.sql("orders", "COMMIT")),
            (decree.Rejected, lambda tx: tx.add("orders", {})),
            (decree.Refused, lambda _: shop.block().run(self.fail)),
            (decree.Refused, lambda _: decree.outside_transaction()(shop.write)(2)),
            (TypeError, lambda tx: tx.add("events", object())),
            (DatabaseError, swallow),
        ):
            self.assertRaises(error, shop.block().run, lambda tx, work=work: shop.write(1) or work(tx))
            self.assertEqual(shop.rows(), [[], []])
        with transaction.atomic():
            self.assertRaises(decree.Refused, shop.block().run, self.fail)
        self.assertRaisesRegex(decree.Refused, "'orders'", decree.django.atomic(billing="default")(shop.write), 1)

    def test_a_block_in_a_middleware_aborts_if_the_view_raises(self):
        def view(error):
            shop.write(1)
            raise error

        handler, framework = BaseHandler(), api_view(["GET"])(lambda _: view(ValidationError))
        handler.load_middleware()
        for function, catch, status in (
            (lambda _: view(ZeroDivisionError), [], 500),
            (lambda _: view(Http404), [], 404),
            (lambda _: view(ZeroDivisionError), [lambda *_: HttpResponse(status=503)], 503),
            (framework, [], 400),
        ):
            handler._exception_middleware = catch
            with mock.patch.object(handler, "resolve_request", return_value=(function, (), {})), shop.block():
                response = handler.get_response(RequestFactory().get("/"))
            self.assertEqual((response.status_code, shop.rows()), (status, [[], []]))
        with shop.block():  # An inner middleware raises this error.
            convert_exception_to_response(lambda _: view(Http404))(RequestFactory().get("/"))
        self.assertEqual(shop.rows(), [[], []])

    def test_copy_is_refused_unless_the_block_names_its_alias(self):
        def copy(_):
            with connections["orders"].cursor() as cursor, cursor.copy("COPY item FROM STDIN") as rows:
                rows.write_row([1])

        self.assertRaises(decree.Refused, decree.django.atomic(billing="default").run, copy)
        self.assertRaises(decree.Refused, shop.block().run, decree.outside_transaction()(copy))
        shop.block().run(copy)
        self.assertEqual(shop.rows(), [[], [1]])

    def test_prepare_needs_a_simulated_participant(self):
        def pay(tx):
            return tx.prepare("payments", {"cents": 5})

        self.assertRaisesRegex(decree.Refused, r"simulate\(payments=", shop.block().run, pay)
        with decree.django.simulate(payments=lambda payload: {"id": payload["cents"]}) as simulation:
            self.assertEqual(shop.block().run(pay).value, {"id": 5})
        self.assertEqual(simulation.committed, [("payments", {"cents": 5})])

    def test_a_no_vote_aborts(self):
        def decline(_):
            raise decree.Aborted("declined", values={"code": 51})

        for call in ("add", "prepare"):
            simulation = decree.django.simulate(payments=decline)
            with simulation, self.assertRaises(decree.Aborted) as caught, shop.block() as tx:
                shop.write(1)
                getattr(tx, call)("payments", {})
            self.assertEqual((caught.exception.participant, caught.exception.values), ("payments", {"code": 51}))
            self.assertEqual((shop.rows(), simulation.committed), ([[], []], []))

    def test_a_service_can_join_and_its_failure_aborts_the_caller(self):
        with decree.django.atomic() as caller, decree.django.join(caller.header, a="default", b="orders"):
            shop.write(1)
        with self.assertRaises(decree.Aborted), decree.django.atomic(a="default") as caller:
            joined = decree.django.join(caller.header, b="orders")
            with suppress(ZeroDivisionError), joined:
                shop.write(2)
                raise ZeroDivisionError
        self.assertEqual(shop.rows(), [[1], [1]])


class InTransactionTestCase(TransactionTestCase):
    databases = "__all__"

    def test_blocks_call_decree_unless_they_are_simulated(self):
        shop.create_tables()
        self.assertRaisesRegex(ValueError, "DECREE_ENDPOINTS", self.client.post, "/checkout/3")
        with decree.django.simulate() as simulation:
            self.client.post("/checkout/3")
        self.assertEqual((shop.rows(), shop.mails[-1]), ([[3], [3]], 3))
        self.assertEqual(simulation.committed, [("events", {"order": 3})])


@pytest.mark.django_db(databases="__all__")
def test_a_view_works_under_the_django_db_mark(client, django_capture_on_commit_callbacks):
    shop.create_tables()
    with django_capture_on_commit_callbacks(execute=True):
        client.post("/checkout/4")
    assert (shop.rows(), shop.mails[-1]) == ([[4], [4]], 4)
