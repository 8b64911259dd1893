"""Follows the changes of keys, from one node to the next."""

import contextlib
import json
import time
from collections import deque

from ._connection import Connection
from ._encoding import field, to_bytes, with_query
from ._nodes import BACKOFF_SECONDS, Nodes
from ._transport import Answer, Request, Withdrawal
from ._types import Event, NotApplied

# A watch gives up after so many streams in a row that end without progress.
_BREAKS_MAX = 10
# A watch hears from its node every 3 seconds.
_SILENCE_SECONDS_MAX = 10


class Changes:
    """Only one caller may read at a time."""

    def __init__(self, nodes: Nodes, path: str, since: int | None, answer: Answer) -> None:
        self._nodes = nodes
        self._path = path
        self._answer = answer
        self._unread = bytearray()
        self.events: deque[Event] = deque()
        self.is_closed = False
        # The cluster has had this revision. Only a `since` can be beyond it.
        self._reached = int(answer.headers["vault-revision"])
        self._received = self._reached if since is None else since

    @classmethod
    async def open(cls, nodes: Nodes, prefix: str | bytes, key: str | bytes | None, since: int | None) -> "Changes":
        if prefix and key is not None:
            raise ValueError("give either a prefix or a key")
        path = with_query("/v1/watch", prefix=to_bytes(prefix)) if key is None else with_query("/v1/watch", key=key)
        since = None if since is None else int(since)
        answer = await nodes.request(Request("GET", path if since is None else f"{path}&since={since}", is_stream=True))
        return cls(nodes, path, since, answer)

    @property
    def revision(self) -> int:
        return self.events[0].revision - 1 if self.events else self._received

    async def fill(self) -> None:
        """Returns once there are `events`, or the watch is closed."""
        breaks = 0
        while not self.events and not self.is_closed:
            if self._answer.stream is None or not self._answer.stream.adopt():
                await self._reconnect()
                continue
            # An `interrupt` during the adoption may have missed the socket.
            if self.is_closed:
                return
            before, began, is_complete = self._received, time.monotonic(), False
            try:
                with contextlib.suppress(OSError):
                    await self._receive(self._answer.stream)
                    is_complete = True
            finally:
                # Also after an interrupt, which loses a part of the stream.
                if not is_complete:
                    self.disconnect()
                    self._nodes.ask_last(self._answer.endpoint)
            breaks = 0 if self._received > before or time.monotonic() - began > 1 else breaks + (not is_complete)
            if breaks >= _BREAKS_MAX:
                raise NotApplied(f"{self._answer.endpoint}: the watch has ended {breaks} times in a row")

    def interrupt(self) -> None:
        """Closes the watch, and makes a `fill` in another thread return."""
        self.is_closed = True
        if stream := self._answer.stream:
            stream.interrupt()

    def disconnect(self) -> None:
        stream, self._answer = self._answer.stream, self._answer._replace(stream=None)
        self._unread.clear()
        if stream:
            stream.close()

    async def _reconnect(self) -> None:
        self.disconnect()
        withdrawal = Withdrawal()
        try:
            answer = await self._nodes.runtime.run_unless(lambda: self.is_closed, self._request_stream(withdrawal))
        finally:
            # A request that is still running makes no further attempt. A stream that it gets is dropped, and closes itself.
            withdrawal.begin()
        if answer:
            answer.check_continues(self._answer)
            self._answer = answer

    async def _request_stream(self, withdrawal: Withdrawal) -> Answer:
        await self._nodes.runtime.sleep(BACKOFF_SECONDS)
        # A node waits for a `since` that is ahead of it, but refuses such an id: its cluster has lost that revision.
        headers = {"Last-Event-ID": str(self._received)} if self._received <= self._reached else {}
        path = f"{self._path}&since={self._received}"
        return await self._nodes.request(Request("GET", path, headers, is_stream=True, withdrawal=withdrawal))

    async def _receive(self, stream: Connection) -> None:
        """Reads up to the end of a revision. An event `error` needs no handling: if its cause is final, the next stream is refused."""
        stream.seconds = _SILENCE_SECONDS_MAX
        events, kind = [], b""
        while True:
            name, _, text = (await self._read_line(stream)).partition(b": ")
            if name == b"event":
                kind = text
            elif name == b"data" and kind in (b"set", b"delete"):
                data = json.loads(text)
                events.append(Event(field(data, "key"), field(data, "value") if kind == b"set" else None, data["revision"]))
            elif name == b"id":
                self.events, self._received = deque(events), max(self._received, int(text))
                self._reached = max(self._reached, int(text))
                return

    async def _read_line(self, stream: Connection) -> bytes:
        searched = 0
        while (end := self._unread.find(b"\n", searched)) < 0:
            searched = len(self._unread)
            if not (piece := await stream.read_piece()):
                raise ConnectionError("the stream has ended")
            self._unread += piece
        line = bytes(self._unread[:end])
        del self._unread[: end + 1]
        return line.rstrip()
