"""Connections to the nodes. The standard library's HTTP client costs more CPU than the rest of a block.

The responses are parsed here because neither maintained parser fits. With h11, a block that inserts a row into each of
two databases takes about 20% more CPU time. httptools is as fast as this code, but it is a C extension of 1.8 MB that
is built for each platform and version of Python, and this package is pure Python without dependencies.
"""

import os
import re
import select
import socket
import ssl
import time
from collections import deque
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from ._io import IO
from ._tls import Credentials, is_handshake_alert

# A node that is down may drop packets silently, and the next node should be tried soon.
CONNECT_TIMEOUT = 3.0
# Connections beyond this number are closed after a burst of concurrent requests. A block uses two.
MAX_IDLE_PER_NODE = 128
# Longer headers mean that the peer does not speak HTTP.
MAX_HEADER_BYTES = 1 << 20

_STATUS = re.compile(rb"http/1\.([01]) (\d{3})\b")
_HEADERS = re.compile(
    rb"\r\n(content-length|transfer-encoding|connection|retry-after|decree-follower):[ \t]*([^\r]*[^\s])"
)
_CHUNK_SIZE = re.compile(rb"[0-9a-fA-F]+")


class Response(NamedTuple):
    status: int
    #: Only the headers that the library uses, in lower case.
    headers: dict[bytes, bytes]
    body: bytes


class Connection:
    """An HTTP/1.1 connection, used by one thread or task at a time. It must be closed after any exception."""

    def __init__(self, node: Node, sock: socket.socket) -> None:
        self.node, self.socket, self.pid, self.reusable = node, sock, os.getpid(), True
        self.buffer = bytearray()
        #: How many seconds each wait for the node may take.
        self.timeout = CONNECT_TIMEOUT
        #: Whether the node may still reject the handshake. In TLS 1.3, only its first response rules that out.
        self.handshaking = bool(node.tls)

    def close(self) -> None:
        self.socket.close()

    def release(self) -> None:
        """Keeps the connection for another request, if that is possible."""
        if self.reusable and not self.buffer and len(self.node.idle) < MAX_IDLE_PER_NODE:
            self.node.idle.append(self)
        else:
            self.close()

    def readable(self) -> bool:
        if not hasattr(select, "poll"):  # Windows and eventlet lack it.
            return bool(select.select([self.socket], [], [], 0)[0])
        poll = select.poll()
        poll.register(self.socket, select.POLLIN)
        return bool(poll.poll(0))

    async def send(self, path: str, headers: str, body: bytes, timeout: float) -> None:
        """Sends a POST request. The timeout also applies to each wait for its response."""
        self.timeout = timeout
        head = (
            f"POST {self.node.prefix}{path} HTTP/1.1\r\nHost: {self.node.host}\r\n{headers}"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        rest = memoryview(head.encode("latin-1") + body)
        try:
            while rest:
                rest = rest[await self.node.io.transfer(self.socket, timeout, partial(self.socket.send, rest), True) :]
        except ConnectionError, ssl.SSLError:
            if self.handshaking:
                await self._recv()  # This raises the alert, if the node sent one before it closed the connection.
            raise

    def was_rejected(self, error: BaseException) -> bool:
        """Reports whether the error proves that the handshake failed, so that the node has not read the request."""
        return self.handshaking and is_handshake_alert(error)

    async def receive(self) -> Response:
        """Reads a response. It raises OSError if the response is incomplete or malformed."""
        status = 100
        while status < 200:
            head = (await self._read_until(b"\r\n\r\n")).lower()
            if not (match := _STATUS.match(head)):
                raise ConnectionError("the response is not HTTP/1.1")
            status, self.reusable = int(match[2]), match[1] == b"1"
        headers = dict(_HEADERS.findall(head))
        if b"close" in headers.get(b"connection", b""):
            self.reusable = False
        if status in (204, 304):
            body = b""
        elif b"chunked" in headers.get(b"transfer-encoding", b""):
            body = await self._read_chunks()
        elif (length := headers.get(b"content-length", b"")).isdigit():
            body = await self._read(int(length))
        else:
            self.reusable = False
            while data := await self._recv():
                self.buffer += data
            body = await self._read(len(self.buffer))
        return Response(status, headers, body)

    async def _read_chunks(self) -> bytes:
        chunks: list[bytes] = []
        while match := _CHUNK_SIZE.match(await self._read_until(b"\r\n")):
            if not (size := int(match[0], 16)):
                while await self._read_until(b"\r\n"):  # These are the trailers.
                    pass
                return b"".join(chunks)
            chunks.append(await self._read(size, skip=2))
        raise ConnectionError("the response has a malformed chunk")

    async def _read_until(self, separator: bytes) -> bytes:
        while (end := self.buffer.find(separator)) < 0:
            if len(self.buffer) > MAX_HEADER_BYTES:
                raise ConnectionError("the response's headers are too long")
            await self._fill()
        return await self._read(end, len(separator))

    async def _read(self, size: int, skip: int = 0) -> bytes:
        while len(self.buffer) < size + skip:
            await self._fill()
        data = bytes(self.buffer[:size])
        del self.buffer[: size + skip]
        return data

    async def _fill(self) -> None:
        if not (data := await self._recv()):
            raise ConnectionError("the connection was closed before the response was complete")
        self.buffer += data
        self.handshaking = False

    async def _recv(self) -> bytes:
        return await self.node.io.transfer(self.socket, self.timeout, partial(self.socket.recv, 65536))


class Node:
    """One endpoint and its idle connections."""

    def __init__(self, url: str, tls: Credentials | None, io: IO) -> None:
        self.io, parts = io, urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"endpoint {url!r} must have the form http://HOST:PORT or https://HOST:PORT")
        self.url, self.prefix = url, quote(parts.path.rstrip("/"), safe="/%:@!$&'()*+,;=")
        self.tls = tls if parts.scheme == "https" else None
        self.address = parts.hostname, parts.port or (443 if self.tls else 80)
        name, port = self.address
        self.host = f"[{name.partition('%')[0]}]" if ":" in name else name.encode("idna").decode()
        if port != (443 if self.tls else 80):
            self.host += f":{port}"
        self.idle: deque[Connection] = deque()  # pop and append are atomic
        #: When a call last failed here, by time.monotonic.
        self.failed_at = float("-inf")

    async def connect(self, timeout: float) -> Connection:
        timeout = min(timeout, CONNECT_TIMEOUT)
        context = await self.io.offload(self.tls.context) if self.tls else None
        sock = await self.io.connect(self.address, timeout)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if context:
                sock = context.wrap_socket(sock, server_hostname=self.address[0], do_handshake_on_connect=False)
                await self.io.transfer(sock, timeout, sock.do_handshake)
        except BaseException:
            sock.close()
            raise
        return Connection(self, sock)

    def take_idle(self) -> Connection | None:
        with suppress(IndexError):
            while True:
                connection = self.idle.pop()
                # A forked process must not share its parent's sockets. An idle socket is
                # readable only if the node has closed it.
                if connection.pid == os.getpid() and not connection.readable():
                    return connection
                connection.close()
        return None


def is_network_error(error: BaseException, started: float, timeout: float) -> bool:
    """Distinguishes a failed request from an interrupted one. started is a value of time.perf_counter."""
    # Signal handlers often raise TimeoutError too, but a socket does not raise it early.
    if isinstance(error, TimeoutError) and error.errno is None:
        return time.perf_counter() - started > 0.9 * timeout
    return isinstance(error, OSError)
