"""Follows the changes of keys."""

import contextlib
import http.client
import json
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator

from ._encoding import field
from ._nodes import BACKOFF_SECONDS, Nodes
from ._types import Event, NotApplied

# A watch gives up after so many streams in a row that end without progress.
_BREAKS_MAX = 10


class Watch(Iterator[Event]):
    """Yields every change once and in order. If its node fails, it continues on another one."""

    def __init__(self, nodes: Nodes, path: str, since: int | None) -> None:
        self._nodes, self._path, self._is_closed, self._reading = nodes, path, False, threading.Lock()
        self._events: deque[Event] = deque()
        self._answer = nodes.request("GET", path if since is None else f"{path}&since={since}")
        self._received = int(self._answer.etag) if since is None else since
        # The cluster has had this revision. Only a `since` can be beyond it.
        self._reached = int(self._answer.etag)

    @property
    def revision(self) -> int:
        """All changes up to this revision have been yielded. A later watch continues with it as `since`."""
        return self._events[0].revision - 1 if self._events else self._received

    def __next__(self) -> Event:
        """After an `Error` another call tries again, unless its code is "compacted": then changes were missed."""
        with self._reading:
            breaks = 0
            while not self._events and not self._is_closed:
                if self._answer.stream is None:
                    self._reconnect()
                    continue
                before, began, is_complete = self._received, time.monotonic(), False
                try:
                    with contextlib.suppress(OSError, http.client.HTTPException):
                        is_complete = self._receive(self._answer.stream[0])
                finally:
                    # Also after an interrupt, which loses a part of the stream.
                    if not is_complete:
                        self._disconnect()
                        self._nodes.ask_last(self._answer.endpoint)
                breaks = 0 if self._received > before or time.monotonic() - began > 1 else breaks + (not is_complete)
                if breaks >= _BREAKS_MAX:
                    raise NotApplied(f"{self._answer.endpoint}: the watch has ended {breaks} times in a row")
            if self._is_closed:
                self._disconnect()
                raise StopIteration
            return self._events.popleft()

    def close(self) -> None:
        """Ends the iteration, also in another thread."""
        self._is_closed = True
        if stream := self._answer.stream:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(stream[1], socket.SHUT_RDWR)
        if self._reading.acquire(blocking=False):
            self._disconnect()
            self._reading.release()

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _reconnect(self) -> None:
        time.sleep(BACKOFF_SECONDS)
        # A node waits for a `since` that is ahead of it, but refuses such an id: its cluster has lost that revision.
        headers = {"Last-Event-ID": str(self._received)} if self._received <= self._reached else {}
        answer = self._nodes.request("GET", f"{self._path}&since={self._received}", headers)
        answer.check_continues(self._answer)
        self._answer = answer

    def _receive(self, response: http.client.HTTPResponse) -> bool:
        """Reads up to the end of a revision. False if the stream ends first; if the cause is final, the next one is refused."""
        events, kind = [], b""
        while (line := response.readline()).endswith(b"\n"):
            name, _, text = line.rstrip().partition(b": ")
            if name == b"event":
                kind = text
            elif name == b"data" and kind in (b"set", b"delete"):
                data = json.loads(text)
                events.append(Event(field(data, "key"), field(data, "value") if kind == b"set" else None, data["revision"]))
            elif name == b"id":
                self._events, self._received = deque(events), max(self._received, int(text))
                self._reached = max(self._reached, int(text))
                return True
        return False

    def _disconnect(self) -> None:
        stream, self._answer = self._answer.stream, self._answer._replace(stream=None)
        for part in stream or ():
            part.close()
