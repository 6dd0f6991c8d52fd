"""Calls to a cluster: finding the leader, failover and retries."""

import os
import random
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

from ._errors import Rejected, Unavailable, Unknown
from ._http import CONNECT_TIMEOUT, Node, Response, is_network_error
from ._io import IO
from ._messages import decode, encode, rejection
from ._protocol import JSON, Templates, is_permanent, rejected_with
from ._simulation import Simulation
from ._tls import PEM, Credentials

# The search for the leader skips a node for this many seconds after it has failed.
AVOID_FAILED_NODE = 30.0
# This bounds the random part of a pause after BUSY, in seconds, unless decree's delay is longer.
BUSY_SPREAD = 2.0
# Blocks wait for :begin for this many seconds after a BUSY. That spans several of the longest pauses.
BUSY_MEMORY = 10.0
# These rejections prove that an earlier attempt did not commit either. Others, such as an expired
# token, say nothing about an attempt whose response was lost.
CONCLUSIVE = {"TRANSACTION_ABORTED", "KEY_REUSED", "UNKNOWN_PARTICIPANT", "INVALID_REQUEST", "PAYLOAD_TOO_LARGE"}
NO_ENDPOINTS = "no endpoints: pass the nodes' URLs to Client, or set DECREE_ENDPOINTS"


def backoff(failures: int) -> float:
    """Returns the seconds to wait before the next attempt, with jitter and at most one."""
    return min(1.0, 0.025 * 2.0 ** min(failures, 6)) * random.uniform(0.5, 1)


def busy_pause(failures: int, delay: float) -> float:
    """Returns decree's delay plus a random time whose bound doubles with each failure."""
    return delay + random.uniform(0, min(max(delay, BUSY_SPREAD), max(delay, 0.02) * 2.0 ** min(failures - 1, 7)))


class Cluster:
    """The nodes of a cluster and what is known about them. Client describes the arguments."""

    _io = IO()
    # This is set in the client of a simulated block.
    _simulation: Simulation | None = None

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca: PEM = None,
        cert: PEM = None,
        key: PEM = None,
        patience: float = 30,
        request_timeout: float = 10,
    ) -> None:
        env = os.environ.get
        listed = env("DECREE_ENDPOINTS", "") if endpoints is None else endpoints
        urls = [u.strip() for u in (listed.split(",") if isinstance(listed, str) else listed) if u.strip()]
        if not urls and not Simulation.active:
            raise ValueError(NO_ENDPOINTS)
        if patience <= 0 or request_timeout <= 0:
            raise ValueError("patience and request_timeout must be positive")
        if token is None and token_file is None:
            token, token_file = env("DECREE_TOKEN"), env("DECREE_TOKEN_FILE")
        ca, cert, key = ca or env("DECREE_CA"), cert or env("DECREE_CERT"), key or env("DECREE_KEY")
        secure = token or token_file or ca or cert
        if listed == env("DECREE_ENDPOINTS"):
            urls = [url if "://" in url else f"{'https' if secure else 'http'}://{url}" for url in urls]
        tls = Credentials(ca, cert, key) if any(urlsplit(url).scheme == "https" for url in urls) else None
        self._nodes = [Node(url, tls, self._io) for url in urls]
        if secure and not all(node.tls for node in self._nodes):
            raise ValueError("tokens and certificates require TLS: use https:// in every endpoint")
        self._token, self._token_file = token, token_file
        self._patience, self._request_timeout = patience, min(request_timeout, patience)
        if self._nodes:
            self._preferred = self._nodes[0]  # The node to try first. It is only a hint, so it needs no lock.
        self._templates = Templates()
        self._busy_at = float("-inf")

    @classmethod
    def _simulated(cls, simulation: Simulation) -> Self:
        """Returns a client that has no nodes, and reads no settings."""
        client = cls.__new__(cls)
        client._simulation, client._templates, client._nodes = simulation, Templates(), []
        return client

    def close(self) -> None:
        """Closes the idle connections. A later call opens new ones."""
        for node in self._nodes:
            with suppress(IndexError):
                while True:
                    node.idle.pop().close()

    async def _call(self, path: str, body: JSON, txid: str, **options: Any) -> JSON:
        """Sends a request about a transaction."""
        return await self._send(f"/v1/transactions{path}", body, txid, **options)

    async def _headers(self) -> str:
        # The file is read for every call, so that the token can be rotated without a restart.
        file = self._token_file
        if not (token := self._token or (file and (await self._io.offload(Path(file).read_text)).strip())):
            return ""
        if "\r" in str(token) or "\n" in str(token):
            raise ValueError("the token contains a line break")
        return f"Authorization: Bearer {token}\r\n"

    def _nodes_after(self, node: Node) -> list[Node]:
        index = self._nodes.index(node) + 1
        return self._nodes[index:] + self._nodes[:index]

    def _failed(self, node: Node) -> Node:
        """Records that a call failed, and returns the node to try next."""
        node.failed_at = time.monotonic()
        following = self._nodes_after(node)[0]
        if self._preferred is node:
            self._preferred = following
        return following

    def _record_busy(self) -> None:
        self._busy_at = time.monotonic()

    def _recently_busy(self) -> bool:
        return time.monotonic() - self._busy_at < BUSY_MEMORY

    def _answered(self, node: Node, response: Response) -> None:
        """Stays with a node that leads, and otherwise moves on to look for the leader."""
        if response.headers.get(b"decree-follower") != b"true":
            self._preferred = node
        elif self._preferred is node:
            recently = time.monotonic() - AVOID_FAILED_NODE
            self._preferred = next((n for n in self._nodes_after(node) if n.failed_at < recently), node)

    async def _send(
        self,
        path: str,
        body: JSON,
        txid: str,
        *,
        commits: bool = False,
        holds_locks: bool = False,
        extra: float = 0,
        headers: str = "",
        patience: float | None = None,
    ) -> JSON:
        """Sends a request that is safe to repeat, until a node answers it or the patience ends.

        If the request can commit a transaction and an attempt may have run, failure raises Unknown.
        `extra` is how many seconds a healthy node may work on it. It extends both time limits.
        With `holds_locks`, an overloaded participant raises Rejected, unless the outcome is in doubt.
        """
        # The block of an adapter that cannot be simulated has real branches, so it needs the cluster.
        of_block = path.endswith(":begin") or path.startswith("/v1/transactions/")
        if simulation := self._simulation or (None if of_block else Simulation.active):
            return simulation._answer(path, body, txid)
        if not self._nodes:
            raise ValueError(NO_ENDPOINTS)
        patience = min(patience or self._patience, self._patience)
        timeout, deadline = min(self._request_timeout, patience) + extra, time.monotonic() + patience + extra
        headers += await self._headers()
        conclusive = CONCLUSIVE
        if path.endswith((":commit", ":abort")):
            # The node then answers in time with what it knows, even if a database is down.
            headers += f"Grpc-Timeout: {min(max(int(timeout * 900), 1), 99_999_999)}m\r\n"
            conclusive = {"TRANSACTION_ABORTED"}
        data = encode(body)
        following, failures, uncertain, untrusted = self._preferred, 0, False, set()
        handshakes: dict[Node, str] = {}  # These are the nodes whose last attempt failed in the handshake.
        while True:
            node, connection, wait, started = following, None, 0.0, time.perf_counter()
            last: BaseException
            handshakes.pop(node, None)
            try:
                connection = node.take_idle() or await node.connect(timeout)
                await connection.send(path, headers, data, timeout)
                response = await connection.receive()
                answer = decode(response)
            except BaseException as error:
                last = error
                if connection:
                    connection.close()
                if connection and not connection.was_rejected(error):
                    uncertain = True
                elif node.tls and isinstance(error, ssl.SSLError):
                    handshakes[node] = node.tls.explain(error)
                    if isinstance(error, ssl.SSLCertVerificationError):
                        untrusted.add(node)
                if not is_network_error(error, started, timeout if connection else min(timeout, CONNECT_TIMEOUT)):
                    raise
            else:
                connection.release()
                if response.status == 200:
                    self._answered(node, response)
                    return answer
                last = rejection(response, answer, txid)
                txid = last.txid
                if is_permanent(last):
                    if commits and uncertain and last.reason not in conclusive:
                        break
                    raise last
                uncertain |= last.reason not in ("NOT_LEADER", "BUSY")
                if (seconds := response.headers.get(b"retry-after", b"")).isdigit():
                    wait = float(seconds)
            failures += 1
            if isinstance(last, Rejected) and last.reason == "BUSY":
                self._record_busy()
                if not last._overloaded:  # The limit may be this node's own.
                    following = self._nodes_after(node)[0]
                elif holds_locks and not (commits and uncertain):
                    raise last
                wait = max(wait, backoff(failures))
                if delay := last._busy_delay:  # The header is rounded up to whole seconds.
                    wait = max(delay, min(busy_pause(failures, delay), deadline - time.monotonic() - delay))
            else:
                following = self._failed(node)
                if failures % len(self._nodes) == 0:
                    wait = max(wait, backoff(failures // len(self._nodes)))
            if time.monotonic() + wait >= deadline or len(untrusted) == len(self._nodes):
                break
            await self._io.sleep(wait)
        why = f"{node.url}: {last}"
        if handshakes and not isinstance(last, Rejected):  # A node that is down must not hide a bad certificate.
            node, explanation = handshakes.popitem()
            why = f"{node.url}: {explanation}"
        if commits and uncertain:
            raise Unknown(f"the transaction may or may not have committed: {why}", txid) from last
        if isinstance(last, Rejected) and last.reason == "KEY_IN_PROGRESS":
            raise last
        unavailable = Unavailable(f"no node could serve the request: {why}", txid)
        unavailable.busy = rejected_with(last, "BUSY")
        raise unavailable from last
