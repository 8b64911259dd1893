"""One HTTP/1.1 connection, with or without TLS. `http.client` can only block, so it could not serve both clients.

Every failure is an `OSError`, after which the connection must be closed.

Invariant: only the process that opened a connection uses it.
"""

import contextlib
import os
import re
import socket
import ssl
import threading
import weakref
from collections.abc import Callable
from typing import TypeVar

from ._runtime import Runtime
from ._tls import Tls

T = TypeVar("T")

_PIECE_BYTES = 64 << 10
_HEAD_BYTES_MAX = 64 << 10
_STATUS_LINE = re.compile(r"HTTP/1\.([01]) ([0-9]{3})\b")


class Connection:
    def __init__(self, runtime: Runtime, link: socket.socket, seconds: float) -> None:
        # Each wait for the network takes at most this long.
        self.seconds = seconds
        self._runtime = runtime
        self._process = os.getpid()
        self._use(link)
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._buffer = b""
        # The unread bytes of the body, or of its current chunk. None means that the body ends with the connection.
        self._remaining: int | None = 0
        self._has_more_chunks = False
        self._stays_open = False
        _CONNECTIONS.add(self)

    def _use(self, link: socket.socket) -> None:
        self._link = link
        self._scheduler = _scheduler()
        # A program need not close its client. At the exit, the socket stays open for handlers that still send a request.
        self._closer = weakref.finalize(self, link.close)
        self._closer.atexit = False  # type: ignore[misc]  # The stubs lack this property.

    @classmethod
    async def open(cls, runtime: Runtime, endpoint: str, tls: Tls | None, seconds: float) -> "Connection":
        host, _, port = endpoint.rpartition(":")
        host = host.strip("[]")
        connection = cls(runtime, await runtime.connect(host, int(port), seconds), seconds)
        try:
            connection._link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls:
                connection._tls = tls.context.wrap_bio(connection._incoming, connection._outgoing, server_hostname=host)
                await connection._run_tls(connection._tls.do_handshake)
        except BaseException:
            connection.close()
            raise
        return connection

    def adopt(self) -> bool:
        """Prepares a connection that has been idle for its next user. Returns False if it belongs to another process."""
        # A server that is written in C, such as uWSGI, may fork without running the hook below.
        if self._process != os.getpid():
            return False
        if self._scheduler != _scheduler():
            # A socket from before gevent's patches blocks all greenlets, and one of gevent works only in the thread that made it.
            self._closer.detach()
            link = socket.socket(fileno=self._link.detach())
            link.setblocking(False)
            self._use(link)
        return True

    async def request(self, method: str, path: str, headers: dict[str, str], body: bytes) -> tuple[int, dict[str, str]]:
        """Returns the status, and the headers with their names in lower case."""
        length = "" if method == "GET" else f"Content-Length: {len(body)}\r\n"
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        await self._send(f"{method} {path} HTTP/1.1\r\nAccept-Encoding: identity\r\n{length}{fields}\r\n".encode() + body)
        return await self._read_head()

    async def read_body(self) -> bytes:
        pieces = []
        while piece := await self.read_piece():
            pieces.append(piece)
        return b"".join(pieces)

    async def read_piece(self) -> bytes:
        """Returns the next bytes of the body, and none at its end."""
        if self._remaining is None:
            piece, self._buffer = self._buffer or await self._receive(), b""
            return piece
        if self._remaining == 0 and self._has_more_chunks:
            self._remaining = await self._begin_chunk()
        if self._remaining and not self._buffer:
            await self._fill()
        piece, self._buffer = self._buffer[: self._remaining], self._buffer[self._remaining :]
        self._remaining -= len(piece)
        return piece

    def is_finished(self) -> bool:
        """Whether the response has been read, and the server expects another request."""
        return self._stays_open and self._remaining == 0 and not (self._has_more_chunks or self._buffer or self._incoming.pending)

    def is_silent(self) -> bool:
        """Whatever arrives on an idle connection means its end."""
        try:
            self._link.setblocking(False)
            self._link.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def stop_sending(self) -> None:
        """The server sees that the client leaves, and its response can still be read."""
        self._shut_down(socket.SHUT_WR)

    def interrupt(self) -> None:
        """Ends a read in another thread."""
        self._shut_down(socket.SHUT_RDWR)

    def _shut_down(self, direction: int) -> None:
        # Unlike `close`, this would also reach the parent of a forked process.
        if self._process == os.getpid():
            with contextlib.suppress(OSError):
                self._link.shutdown(direction)

    def close(self) -> None:
        """Sends nothing, so a forked process can close its copy without harm to its parent."""
        self._link.close()

    async def _read_head(self) -> tuple[int, dict[str, str]]:
        first, *lines = (await self._read_until(b"\r\n\r\n")).decode("latin-1").split("\r\n")
        if not (status := _STATUS_LINE.match(first)):
            raise ConnectionError(f"the response is not HTTP: {first[:80]!r}")
        headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        self._stays_open = status[1] == "1" and "close" not in headers.get("connection", "").lower()
        self._has_more_chunks = headers.get("transfer-encoding", "").lower() == "chunked"
        if self._has_more_chunks:
            self._remaining = 0
        else:
            self._remaining = _size(headers["content-length"], 10) if "content-length" in headers else None
        return int(status[2]), headers

    async def _begin_chunk(self) -> int:
        # An empty line is the end of the previous chunk.
        line = await self._read_until(b"\r\n") or await self._read_until(b"\r\n")
        size = _size(line.partition(b";")[0], 16)
        if size == 0:
            self._has_more_chunks = False
            # A node sends no trailer fields. Those of a proxy stay unread, which costs the connection.
            self._stays_open &= not await self._read_until(b"\r\n")
        return size

    async def _read_until(self, end: bytes) -> bytes:
        while end not in self._buffer:
            if len(self._buffer) > _HEAD_BYTES_MAX:
                raise ConnectionError(f"the response is not HTTP: a line or its head exceeds {_HEAD_BYTES_MAX} bytes")
            await self._fill()
        text, _, self._buffer = self._buffer.partition(end)
        return text

    async def _fill(self) -> None:
        if not (data := await self._receive()):
            raise ConnectionError("the connection was closed before the response was complete")
        self._buffer += data

    async def _send(self, data: bytes) -> None:
        # Each piece has its own time, so that a large value gets through a slow network.
        for start in range(0, len(data), _PIECE_BYTES):
            piece = data[start : start + _PIECE_BYTES]
            if self._tls:
                self._tls.write(piece)
                piece = self._outgoing.read()
            await self._runtime.send(self._link, piece, self.seconds)

    async def _receive(self) -> bytes:
        if tls := self._tls:
            return await self._run_tls(lambda: tls.read(_PIECE_BYTES))
        return await self._runtime.receive(self._link, self.seconds)

    async def _run_tls(self, step: Callable[[], T]) -> T:
        """Exchanges records with the server until a step of TLS succeeds."""
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return step()
            if self._outgoing.pending:
                await self._runtime.send(self._link, self._outgoing.read(), self.seconds)
            if records := await self._runtime.receive(self._link, self.seconds):
                self._incoming.write(records)
            else:
                self._incoming.write_eof()


_CONNECTIONS: weakref.WeakSet[Connection] = weakref.WeakSet()


def _close_inherited() -> None:
    """While a child has a copy of a socket, the node would not notice that the parent has left, and could give it a lock."""
    for connection in _CONNECTIONS:
        connection.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)


def _scheduler() -> object:
    """Identifies what waits for a socket that is made now: the system, or the event loop that gevent runs in this thread."""
    if socket.socket.__module__ == "socket":
        return None
    return socket.socket, threading.get_native_id()


def _size(text: str | bytes, base: int) -> int:
    with contextlib.suppress(ValueError):
        if (size := int(text, base)) >= 0:
            return size
    raise ConnectionError(f"the response is not HTTP: {text[:80]!r} is no length")
