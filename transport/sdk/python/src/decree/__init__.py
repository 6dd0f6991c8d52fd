"""Two-phase commit for Django, SQLAlchemy, psycopg and asyncpg, coordinated by a decree cluster.

with decree.django.atomic(orders="default", billing="billing") as tx:
    order = Order.objects.create(item="tea")
    Invoice.objects.using("billing").create(order_id=order.id)
    tx.add("events", {"destination": "orders.placed", "body": {"order": order.id}})
"""

import importlib
import pkgutil
from typing import TYPE_CHECKING

from ._block import HEADER, AsyncBlock, Block
from ._client import AsyncClient, Client
from ._errors import Aborted, Damaged, Error, Refused, Rejected, Unavailable, Unknown, outcome_of
from ._messages import KeyOutcome, ReadResult, Result
from ._scope import outside_transaction
from ._simulation import Simulation, simulate
from ._transaction import AsyncTransaction, Transaction, current

# protoc writes the gRPC stubs to decree/v1 and decree/participant/v1, without __init__.py files. Python prefers a
# regular package to such a directory wherever it is on sys.path, so this package would otherwise hide the stubs.
__path__ = pkgutil.extend_path(__path__, __name__)

__all__ = [
    "HEADER",
    "Aborted",
    "AsyncBlock",
    "AsyncClient",
    "AsyncTransaction",
    "Block",
    "Client",
    "Damaged",
    "Error",
    "KeyOutcome",
    "ReadResult",
    "Refused",
    "Rejected",
    "Result",
    "Simulation",
    "Transaction",
    "Unavailable",
    "Unknown",
    "current",
    "outcome_of",
    "outside_transaction",
    "simulate",
]

if TYPE_CHECKING:
    from . import adapter as adapter
    from . import asyncpg as asyncpg
    from . import django as django
    from . import fastapi as fastapi
    from . import psycopg as psycopg
    from . import sqlalchemy as sqlalchemy
else:

    def __getattr__(name):
        # Each of these modules imports its own stack, so it is loaded only when it is used.
        if name in ("adapter", "asyncpg", "django", "fastapi", "psycopg", "sqlalchemy"):
            return importlib.import_module(f".{name}", __name__)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
