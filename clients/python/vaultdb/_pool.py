"""Keeps connections between requests.

Invariant: a connection serves one request at a time, and only in the process that opened it.
"""

import contextlib
import os
import time
import weakref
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
    process: int
    since: float


class Pool:
    """The idle connections to one endpoint. It needs no lock, which a fork could leave locked: each step of a deque is atomic."""

    def __init__(self) -> None:
        # A connection that is pushed out closes itself.
        self._idle: deque[_Idle] = deque(maxlen=_IDLE_CONNECTIONS_MAX)
        _POOLS.add(self)

    def __reduce__(self) -> tuple[Any, ...]:
        """A client that is pickled for another process leaves its connections here."""
        return Pool, ()

    def take(self, is_write: bool) -> Connection | None:
        oldest = time.monotonic() - (WRITE_IDLE_SECONDS_MAX if is_write else _IDLE_SECONDS_MAX)
        with contextlib.suppress(IndexError):
            while True:
                connection, process, since = self._idle.pop()
                # A server that is written in C, such as uWSGI, may fork without running the hook below.
                if process == os.getpid() and since >= oldest and connection.is_silent():
                    return connection
                connection.close()
        return None

    def give_back(self, connection: Connection) -> None:
        if connection.is_finished():
            self._idle.append(_Idle(connection, os.getpid(), time.monotonic()))
        else:
            connection.close()

    def clear(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().connection.close()


_POOLS: weakref.WeakSet[Pool] = weakref.WeakSet()


def _close_inherited() -> None:
    """While a child has a copy of a socket, the node would not notice that the parent has left, and could give it a lock."""
    for pool in _POOLS:
        pool.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)
