"""The program of docs/start/tutorial.md. Run it from the top of the clone."""

import os
import subprocess

import psycopg

import decree

orders = psycopg.connect(os.environ["ORDERS_URL"], autocommit=True)
stock = psycopg.connect(os.environ["STOCK_URL"], autocommit=True)


class OutOfStock(Exception):
    pass


def order(item: str, quantity: int) -> None:
    try:
        # The block commits in both databases when it ends. An exception rolls both back.
        with decree.psycopg.transaction(orders=orders, stock=stock):
            orders.execute("INSERT INTO orders (item, quantity) VALUES (%s, %s)", [item, quantity])
            taken = stock.execute(
                "UPDATE stock SET quantity = quantity - %s WHERE item = %s AND quantity >= %s",
                [quantity, item, quantity],
            )
            if taken.rowcount == 0:
                raise OutOfStock
        print(f"{quantity} {item}: committed", flush=True)
    except OutOfStock:
        print(f"{quantity} {item}: aborted, out of stock", flush=True)


def cluster(command: str) -> None:
    subprocess.run(["scripts/cluster.sh", "-d", "data/tutorial", command], check=True)


order("tea", 3)
order("tea", 1000)
cluster("kill-leader")
try:
    order("tea", 4)  # The library waits for the new leader.
finally:
    cluster("restart")
