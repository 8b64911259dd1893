"""Renews a lease or a lock during a block."""

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar
from urllib.parse import quote

from ._encoding import key_path, to_bytes
from ._nodes import BACKOFF_SECONDS, Nodes
from ._transport import Request
from ._types import Error, LeaseLost

AnyEvent = TypeVar("AnyEvent", bound=threading.Event | asyncio.Event)

TTL_SECONDS_DEFAULT = 30
# These are shares of a TTL. The rest is for the holder to stop its work before another one can begin.
_RENEW_AT = 0.2
_LOST_AT = 0.8


async def keep_alive(nodes: Nodes, lease: str) -> bool:
    return await nodes.request_unless("lease_not_found", Request("POST", f"/v1/leases/{quote(lease, safe='')}/keepalive")) is not None


async def revoke(nodes: Nodes, lease: str) -> None:
    await nodes.request_unless("lease_not_found", Request("DELETE", f"/v1/leases/{quote(lease, safe='')}"))


async def give_back(nodes: Nodes, lease: str) -> None:
    # Without renewals, the lease expires anyway.
    with contextlib.suppress(Error):
        await revoke(nodes, lease)


class Renewed(Generic[AnyEvent]):
    """Renews a lease during a `with` block, and revokes it afterwards.

    If it is lost, `lost` is set, and the block raises `LeaseLost` at its end.
    """

    lost: AnyEvent

    def _bind(self, nodes: Nodes, new_event: Callable[[], AnyEvent], lease: str, ttl: int, lock: str | bytes | None = None) -> None:
        # The lease would run out while its requests wait behind others.
        self._nodes = nodes.ahead_of_others()
        self._id = lease
        self._ttl = ttl
        self._lock_key = None if lock is None else to_bytes(lock) + b"/" + lease.encode()
        self.lost = new_event()
        self._ended = new_event()
        self._entered = threading.Lock()
        self._safe_until = -math.inf

    def check(self) -> None:
        """Raises `LeaseLost` unless it is held. Unlike `lost`, this is also right just after the process was suspended."""
        if not self._entered.locked():
            raise LeaseLost(f"the lease {self._id} is renewed only during a `with` block: call check() there")
        if time.monotonic() >= self._safe_until:
            self._lose()
        if self.lost.is_set() or self._ended.is_set():
            raise LeaseLost(f"the lease {self._id} or its lock has ended, or was not renewed in time")

    async def _end(self, failure: object) -> None:
        try:
            if failure is None:
                self.check()
        finally:
            self._ended.set()
            await self._nodes.runtime.finish(give_back(self._nodes, self._id))

    async def _begin(self) -> None:
        # The end of a block revokes the lease, so a later, a nested or a concurrent block would run without it.
        if not self._entered.acquire(blocking=False):
            raise LeaseLost(f"the lease {self._id} serves only one `with` block: call lock() or lease() again for each")
        try:
            await self._renew(self._nodes)
            # Renewals run on their own, because a read waits for a large write, while a keepalive does not.
            self._nodes.runtime.spawn(self._repeat(self._renew))
            await self._look_for_key(self._nodes)
            self.check()
        except BaseException:
            await self._end(True)
            raise
        self._nodes.runtime.spawn(self._watch_clock())
        if self._lock_key:
            self._nodes.runtime.spawn(self._repeat(self._look_for_key))

    async def _renew(self, nodes: Nodes) -> None:
        sent = time.monotonic()
        if await keep_alive(nodes, self._id):
            self._safe_until = sent + self._ttl * _LOST_AT
        else:
            self._lose()

    async def _look_for_key(self, nodes: Nodes) -> None:
        """Deleting its key also takes a lock away."""
        if self._lock_key is None:
            return
        if not await nodes.request_unless("key_not_found", Request("GET", key_path(self._lock_key) + "?consistency=linearizable")):
            self._lose()

    def _lose(self) -> None:
        if not self._ended.is_set():
            self.lost.set()

    async def _repeat(self, step: Callable[[Nodes], Awaitable[None]]) -> None:
        # A node that hangs must not use up the TTL.
        nodes = self._nodes.within(self._ttl * _LOST_AT / 2)
        pause, allowed = self._ttl * _RENEW_AT, time.monotonic()
        while not await self._nodes.runtime.wait(self._ended, pause) and not self.lost.is_set():
            try:
                await step(nodes)
                pause, allowed = self._ttl * _RENEW_AT, time.monotonic()
            except Error as error:
                # A holder who may no longer read its key would not notice that it is deleted. Its rights may be in the middle of a change.
                if error.code == "forbidden" and time.monotonic() >= allowed + self._ttl * _LOST_AT:
                    self._lose()
                nodes.ask_last()
                pause = BACKOFF_SECONDS

    async def _watch_clock(self) -> None:
        with contextlib.suppress(LeaseLost):
            while not await self._nodes.runtime.wait(self._ended, self._safe_until - time.monotonic()):
                self.check()
