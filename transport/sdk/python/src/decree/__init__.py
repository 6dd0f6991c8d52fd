"""Two-phase commit for psycopg, SQLAlchemy and Django, coordinated by a decree cluster.

with decree.django.atomic(orders="default", billing="billing") as tx:
    order = Order.objects.create(item="tea")
    Invoice.objects.using("billing").create(order_id=order.id)
    tx.add("events", {"destination": "orders.placed", "body": {"order": order.id}})
"""

import importlib
from typing import TYPE_CHECKING

from ._block import HEADER, Block
from ._client import Client, KeyOutcome, ReadResult, Result
from ._errors import Aborted, Damaged, Error, Refused, Rejected, Unavailable, Unknown
from ._transaction import Transaction

__all__ = [
    "HEADER",
    "Aborted",
    "Block",
    "Client",
    "Damaged",
    "Error",
    "KeyOutcome",
    "ReadResult",
    "Refused",
    "Rejected",
    "Result",
    "Transaction",
    "Unavailable",
    "Unknown",
]

if TYPE_CHECKING:
    from . import django as django
    from . import psycopg as psycopg
    from . import sqlalchemy as sqlalchemy
else:

    def __getattr__(name):
        # Each of these modules imports its own stack, so it is loaded only when it is used.
        if name in ("django", "psycopg", "sqlalchemy"):
            return importlib.import_module(f".{name}", __name__)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
