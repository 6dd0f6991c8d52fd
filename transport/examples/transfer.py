"""Moves money between two banks, each order once, whatever breaks on the way.

python3 transfer.py [NODE...] reads orders as "KEY PAYER PAYEE AMOUNT", one a line, and tells
what became of each.
"""
import json
import sys
import time
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

NODES = sys.argv[1:] or ["http://127.0.0.1:7201", "http://127.0.0.1:7202", "http://127.0.0.1:7203"]
turn = 0  # whose it is to be asked; the next request begins with the node that answered


def submit(key: str, transaction: dict[str, Any]) -> dict[str, Any]:
    """Ask one node after the other until the answer is definite: with the key that is safe."""
    global turn
    body, headers = json.dumps(transaction).encode(), {"Idempotency-Key": key}
    while True:
        try:
            with urlopen(Request(NODES[turn % len(NODES)] + "/v1/transactions", body, headers), timeout=10) as response:
                answer: dict[str, Any] = json.load(response)
            pending = answer["outcome"] == "committed" and "owed" in answer  # a branch can still be lost
            if "damage" in answer or not (pending or answer.get("reason", {}).get("retry")):
                return answer  # damaged, committed everywhere, or rejected permanently
        except HTTPError as error:
            if error.code < 500 and error.code != 429:  # a mistake in the request
                raise ValueError(error.read().decode()) from None
        except (OSError, HTTPException):
            pass  # the node is gone, or its answer is lost: the next node knows
        turn += 1
        time.sleep(0.5)


for line in sys.stdin:
    key, payer, payee, amount = line.split()
    debit = [{"op": "add", "key": payer, "amount": -int(amount), "min": 0}, {"op": "get", "key": payer}]
    credit = [{"op": "add", "key": payee, "amount": int(amount)}]
    answer = submit(key, {"branches": [
        {"participant": "bank-a", "json": {"ops": debit}},
        {"participant": "bank-b", "json": {"ops": credit}},
    ]})
    if "damage" in answer:  # only one bank may have booked it: alert an operator
        print(key, "damaged", answer["txid"], flush=True)
    elif answer["outcome"] == "committed":
        print(key, "committed", answer["results"]["bank-a"][payer], flush=True)
    else:  # nothing has moved, and asking again changes nothing
        print(key, "aborted", answer["reason"]["detail"], flush=True)
