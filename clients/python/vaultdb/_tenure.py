"""Decides whether this process still holds a lease, and shows the result as the event `lost`.

Invariant: no reader depends on a thread, a task or a mutex. The first two may have stopped, and a fork may have left the last locked.
"""

import asyncio
import math
import os
import threading
import time
from typing import Any

# Under gevent, a waiter survives a fork, and nothing wakes it in the child. So it looks for a loss this often.
_WAIT_SECONDS_MAX = 0.05


class Tenure:
    """The time for which one process holds a lease. A loss is final."""

    def __init__(self, process: int | None) -> None:
        self._process = process
        self._loss: str | None = None
        # This is a monotonic time. It is None until the first renewal.
        self.safe_until: float | None = None
        # The renewals of the client for asyncio run in this loop.
        self.loop: asyncio.AbstractEventLoop | None = None
        self.has_ended = False

    def __reduce__(self) -> tuple[Any, ...]:
        """No process holds the copy that pickle makes."""
        return Tenure, (None,)

    @property
    def is_of_this_process(self) -> bool:
        return self._process == os.getpid()

    def lose(self, reason: str) -> None:
        if self._loss is None and not self.has_ended:
            self._loss = reason

    def loss(self) -> str | None:
        """Returns why the lease is lost, or None."""
        if not self.is_of_this_process:
            return "this is a copy from a fork or from pickle, and only the process that took it holds it"
        if self.loop and self.loop.is_closed():
            self.lose("the event loop of its renewals was closed")
        if self.safe_until is not None and time.monotonic() >= self.safe_until:
            self.lose("it was not renewed in time")
        return self._loss


class Lost(threading.Event):
    def __init__(self, tenure: Tenure) -> None:
        super().__init__()
        self._tenure = tenure

    def __reduce__(self) -> tuple[Any, ...]:
        return Lost, (self._tenure,)

    def is_set(self) -> bool:
        return self._tenure.loss() is not None or super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while not self.is_set() and (left := deadline - time.monotonic()) > 0:
            super().wait(min(left, _WAIT_SECONDS_MAX))
        return self.is_set()


class AsyncLost(asyncio.Event):
    def __init__(self, tenure: Tenure) -> None:
        super().__init__()
        self._tenure = tenure

    def __reduce__(self) -> tuple[Any, ...]:
        return AsyncLost, (self._tenure,)

    def is_set(self) -> bool:
        return self._tenure.loss() is not None or super().is_set()

    async def wait(self) -> Any:
        return self.is_set() or await super().wait()
