"""Keeps connections between requests.

Invariant: a connection serves one request at a time.
"""

import contextlib
import time
from collections import deque
from typing import Any, NamedTuple

from ._connection import Connection

_IDLE_CONNECTIONS_MAX = 128
# A node closes an idle connection after 75 seconds, and many balancers do so after 50 or 60.
_IDLE_SECONDS_MAX = 30
# A connection can die without a sign, as when its host loses power. A write that is sent into it would have an unknown outcome,
# while the failure to open a new one is definite. So a write takes only a connection that has just worked.
WRITE_IDLE_SECONDS_MAX = 1


class _Idle(NamedTuple):
    connection: Connection
    since: float


class Pool:
    """The idle connections to one endpoint. It needs no lock, which a fork could leave locked: each step of a deque is atomic."""

    def __init__(self) -> None:
        # A connection that is pushed out closes itself.
        self._idle: deque[_Idle] = deque(maxlen=_IDLE_CONNECTIONS_MAX)

    def __reduce__(self) -> tuple[Any, ...]:
        """A client that is pickled for another process leaves its connections here."""
        return Pool, ()

    def take(self, is_write: bool) -> Connection | None:
        oldest = time.monotonic() - (WRITE_IDLE_SECONDS_MAX if is_write else _IDLE_SECONDS_MAX)
        with contextlib.suppress(IndexError):
            while True:
                connection, since = self._idle.pop()
                if since >= oldest and connection.adopt() and connection.is_silent():
                    return connection
                connection.close()
        return None

    def give_back(self, connection: Connection) -> None:
        if connection.is_finished():
            self._idle.append(_Idle(connection, time.monotonic()))
        else:
            connection.close()

    def clear(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().connection.close()
