"""A Django project in one file: its settings, and an application that has adopted decree."""

import os
from urllib.parse import urlsplit

from django.db import connections, transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View

import decree

_url = urlsplit(os.environ["ORDERS_URL"])
SECRET_KEY, ROOT_URLCONF, USE_TZ = "test", "shop", True
REST_FRAMEWORK = {"DEFAULT_AUTHENTICATION_CLASSES": [], "UNAUTHENTICATED_USER": None}
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True},
    "orders": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": _url.path[1:],
        "USER": _url.username,
        "PASSWORD": _url.password,
        "HOST": _url.hostname,
        "PORT": _url.port,
        "TEST": {"DEPENDENCIES": []},
    },
}
mails = []


def sql(alias, statement):
    with connections[alias].cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None


def create_tables():
    for alias in DATABASES:
        sql(alias, "CREATE TABLE IF NOT EXISTS item (id int PRIMARY KEY)")


def rows():
    return [[id for (id,) in sql(alias, "SELECT id FROM item ORDER BY id")] for alias in DATABASES]


def block():
    return decree.django.atomic(billing="default", orders="orders")


def write(id):
    for alias in DATABASES:
        sql(alias, f"INSERT INTO item VALUES ({id})")


@block()
def checkout(request, id):
    write(id)
    decree.current().add("events", {"order": id})
    transaction.on_commit(lambda: mails.append(id))
    return JsonResponse({"order": id})


class FrameworkCheckout(View):
    """Stands for a shop framework's view, which turns every failure into a page with status 200."""

    def post(self, request, id):
        try:
            self.pay(id)
            with transaction.atomic():
                write(id)
        except Exception:
            self.recover()
            return HttpResponse("try again")
        return HttpResponse("thank you")


@method_decorator(transaction.non_atomic_requests, name="dispatch")
@method_decorator(block(), name="post")
class PaidCheckout(FrameworkCheckout):
    def pay(self, id):
        decree.current().prepare("payments", {"order": id})

    def recover(self):
        decree.current().abort("no order was placed")


urlpatterns = [path("checkout/<int:id>", checkout), path("pay/<int:id>", PaidCheckout.as_view())]
