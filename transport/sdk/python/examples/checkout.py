"""A FastAPI service that takes stock and writes an order in one database, and an invoice in another.

It needs DECREE_ENDPOINTS, and the PostgreSQL URLs of the participants "orders" and "billing" in
ORDERS_URL and BILLING_URL. README.md shows how to run it.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException
from pydantic import BaseModel, Field
from sqlalchemy import exc, make_url, update
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import decree


class OrdersTable(DeclarativeBase):
    pass


class Product(OrdersTable):
    __tablename__ = "product"
    name: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]
    available: Mapped[int]


class Order(OrdersTable):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    product: Mapped[str]


class BillingTable(DeclarativeBase):
    pass


class Invoice(BillingTable):
    __tablename__ = "invoice"
    order_id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    cents: Mapped[int]


class Cart(BaseModel):
    product: str = Field(pattern=r"^[\w -]{1,100}$")


def engine(variable: str) -> AsyncEngine:
    url = make_url(os.environ[variable]).set(drivername="postgresql+asyncpg")
    return create_async_engine(url, pool_size=10, max_overflow=0)


orders_engine, billing_engine = engine("ORDERS_URL"), engine("BILLING_URL")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with orders_engine.begin() as orders, billing_engine.begin() as billing:
        await orders.run_sync(OrdersTable.metadata.create_all)
        await billing.run_sync(BillingTable.metadata.create_all)
    yield
    await orders_engine.dispose()
    await billing_engine.dispose()


app = FastAPI(title="checkout", lifespan=lifespan, dependencies=[Depends(decree.fastapi.label_request)])


@app.post("/checkouts", status_code=201)
async def checkout(cart: Cart, idempotency_key: Annotated[str, Header(pattern=r"^[!-~]{1,100}$")]) -> dict[str, int]:
    """Buys one unit. After a 503 or a lost response, the caller repeats the request with the same key."""
    async with AsyncSession(orders_engine) as orders, AsyncSession(billing_engine) as billing:

        async def place_order(tx: decree.AsyncTransaction) -> int:
            take_one = update(Product).values(available=Product.available - 1).returning(Product.cents)
            cents = await orders.scalar(take_one.where(Product.name == cart.product, Product.available > 0))
            if cents is None:
                raise HTTPException(409, f"{cart.product} is sold out")
            orders.add(order := Order(product=cart.product))
            await orders.flush()  # This assigns order.id.
            tx.label(order=order.id)
            billing.add(Invoice(order_id=order.id, cents=cents))
            return order.id

        block = decree.sqlalchemy.async_transaction(orders=orders, billing=billing)
        try:
            result = await block.run(place_order, key=f"checkout-{idempotency_key}", attempts=3)
        except (decree.Aborted, decree.Unknown, decree.Unavailable, exc.DBAPIError, exc.TimeoutError) as error:
            raise HTTPException(503, "repeat the request with the same Idempotency-Key") from error
    return {"order": result.value}
