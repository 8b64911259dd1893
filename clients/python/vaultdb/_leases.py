"""Leases and locks that renew themselves."""

import contextlib
import math
import threading
import time
from collections.abc import Callable
from typing import Any

from ._encoding import key_path
from ._nodes import BACKOFF_SECONDS, Nodes
from ._types import Error, LeaseLost, Lock

# These are shares of a TTL. The rest is for the holder to stop its work before another one can begin.
_RENEW_AT = 0.2
_LOST_AT = 0.8


def keep_alive(nodes: Nodes, lease: str) -> bool:
    return nodes.request_unless("lease_not_found", "POST", f"/v1/leases/{lease}/keepalive") is not None


def revoke(nodes: Nodes, lease: str) -> None:
    nodes.request_unless("lease_not_found", "DELETE", f"/v1/leases/{lease}")


class _Renewed:
    """Renews a lease during a `with` block, and revokes it afterwards.

    If it is lost, `lost` is set, and the block raises `LeaseLost` at its end.
    """

    lost: threading.Event

    def _bind(self, nodes: Nodes, lease: str, ttl: int, lock_key: bytes | None = None) -> None:
        self._nodes, self._id, self._ttl, self._lock_key = nodes, lease, ttl, lock_key
        self.lost, self._ended = threading.Event(), threading.Event()
        self._entered, self._safe_until = threading.Lock(), -math.inf

    def check(self) -> None:
        """Raises `LeaseLost` unless it is held. Unlike `lost`, this is also right just after the process was suspended."""
        if not self._entered.locked():
            raise LeaseLost(f"the lease {self._id} is renewed only during a `with` block: call check() there")
        if time.monotonic() >= self._safe_until:
            self._lose()
        if self.lost.is_set() or self._ended.is_set():
            raise LeaseLost(f"the lease {self._id} or its lock has ended, or was not renewed in time")

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if failure is None:
                self.check()
        finally:
            self._ended.set()
            # Without renewals it expires anyway.
            with contextlib.suppress(Error):
                revoke(self._nodes, self._id)

    def _begin(self) -> None:
        # The end of a block revokes the lease, so a later, a nested or a concurrent block would run without it.
        if not self._entered.acquire(blocking=False):
            raise LeaseLost(f"the lease {self._id} serves only one `with` block: call lock() or lease() again for each")
        try:
            self._renew(self._nodes)
            # Renewals have a thread of their own, because a read waits for a large write, while a keepalive does not.
            threading.Thread(target=self._repeat, args=(self._renew,), daemon=True).start()
            self._look_for_key(self._nodes)
            self.check()
        except BaseException:
            self.__exit__(True)
            raise
        threading.Thread(target=self._watch_clock, daemon=True).start()
        if self._lock_key:
            threading.Thread(target=self._repeat, args=(self._look_for_key,), daemon=True).start()

    def _renew(self, nodes: Nodes) -> None:
        sent = time.monotonic()
        if keep_alive(nodes, self._id):
            self._safe_until = sent + self._ttl * _LOST_AT
        else:
            self._lose()

    def _look_for_key(self, nodes: Nodes) -> None:
        """Deleting its key also takes a lock away."""
        if self._lock_key and not nodes.request_unless("key_not_found", "GET", key_path(self._lock_key) + "?consistency=linearizable"):
            self._lose()

    def _lose(self) -> None:
        if not self._ended.is_set():
            self.lost.set()

    def _repeat(self, step: Callable[[Nodes], None]) -> None:
        # A node that hangs must not use up the TTL.
        nodes = self._nodes.within(self._ttl * _LOST_AT / 2)
        pause, allowed = self._ttl * _RENEW_AT, time.monotonic()
        while not self._ended.wait(pause) and not self.lost.is_set():
            try:
                step(nodes)
                pause, allowed = self._ttl * _RENEW_AT, time.monotonic()
            except Error as error:
                # A holder who may no longer read its key would not notice that it is deleted. Its rights may be in the middle of a change.
                if error.code == "forbidden" and time.monotonic() >= allowed + self._ttl * _LOST_AT:
                    self._lose()
                nodes.ask_last()
                pause = BACKOFF_SECONDS

    def _watch_clock(self) -> None:
        with contextlib.suppress(LeaseLost):
            while not self._ended.wait(self._safe_until - time.monotonic()):
                self.check()


class Lease(_Renewed, str):
    """The id of a lease, for use in a `with` block."""

    def __enter__(self) -> "Lease":
        self._begin()
        return self


class HeldLock(_Renewed, Lock):
    """A lock. Only a `with` block renews and releases it."""

    def __enter__(self) -> "HeldLock":
        self._begin()
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return Lock, tuple(self)
