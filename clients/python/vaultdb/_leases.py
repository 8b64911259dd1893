"""Renews a lease or a lock during a block.

Invariant: only the process that took it renews or releases it, and whatever ends the renewals reports the loss.
"""

import asyncio
import contextlib
import os
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Generic, TypeVar
from urllib.parse import quote

from ._encoding import key_path, to_bytes
from ._nodes import BACKOFF_SECONDS, Nodes
from ._tenure import Tenure
from ._transport import Request
from ._types import Error, LeaseLost

T = TypeVar("T")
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

    If it is lost, `lost` is set, and the block raises `LeaseLost` at its end. In every other process, it is lost from the start.
    """

    lost: AnyEvent

    def _bind(self, nodes: Nodes, new_lost: Callable[[Tenure], AnyEvent], lease: str, ttl: float, lock: str | bytes | None = None) -> None:
        # The lease would run out while its requests wait behind others.
        self._nodes = nodes.ahead_of_others()
        self._id = lease
        self._ttl = ttl
        self._lock_key = None if lock is None else to_bytes(lock) + b"/" + lease.encode()
        self._tenure = Tenure(os.getpid())
        self.lost = new_lost(self._tenure)
        # This wakes the jobs in the background at the end of the block.
        self._ended = nodes.runtime.new_event()
        self._entered = threading.Lock()

    def __getstate__(self) -> dict[str, object]:
        """Another process gets what it needs to report the loss, and no credentials."""
        return {name: value for name, value in vars(self).items() if name in ("_id", "_tenure", "lost")}

    def __copy__(self: T) -> T:
        """The module `copy` would otherwise make what pickle makes, which is lost."""
        return self

    def __deepcopy__(self: T, _: object) -> T:
        return self

    def check(self) -> None:
        """Raises `LeaseLost` unless this process holds it."""
        if self.lost.is_set():
            raise LeaseLost(f"the lease {self._id} is lost: {self._tenure.loss() or 'the program has set `lost`'}")
        if self._tenure.safe_until is None or self._tenure.has_ended:
            raise LeaseLost(f"the lease {self._id} is renewed only during a `with` block: call check() there")

    async def _begin(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        if not self._tenure.is_of_this_process:
            raise LeaseLost(f"the lease {self._id} serves only the process that took it: call lock() or lease() in this one")
        # The end of a block revokes the lease, so a later, a nested or a concurrent block would run without it.
        if not self._entered.acquire(blocking=False):
            raise LeaseLost(f"the lease {self._id} serves only one `with` block: call lock() or lease() again for each")
        self._tenure.loop = loop
        try:
            await self._renew(self._nodes)
            # Renewals run on their own, because a read waits for a large write, while a keepalive does not.
            self._start_job(self._repeat(self._renew))
            await self._look_for_key(self._nodes)
            self.check()
            self._start_job(self._watch_clock())
            if self._lock_key:
                self._start_job(self._repeat(self._look_for_key))
        except BaseException as failure:
            await self._end(failure)
            raise

    async def _end(self, failure: object) -> None:
        try:
            if failure is None:
                self.check()
        finally:
            # A forked child also leaves the block, while its parent is still inside.
            if self._tenure.is_of_this_process:
                self._tenure.has_ended = True
                self._ended.set()
                await self._nodes.runtime.finish(give_back(self._nodes, self._id))

    def _start_job(self, job: Coroutine[Any, Any, None]) -> None:
        self._nodes.runtime.spawn(job, self._report_loss)

    def _report_loss(self) -> None:
        """Runs when a job has ended, for any reason. The lease needs each job until the end of its block."""
        self._tenure.lose("a thread or task of its renewals was cancelled or has failed")
        if self._tenure.loss():
            self.lost.set()

    async def _renew(self, nodes: Nodes) -> None:
        sent = time.monotonic()
        if await keep_alive(nodes, self._id):
            self._tenure.safe_until = sent + self._ttl * _LOST_AT
        else:
            self._tenure.lose("it has expired or was revoked")

    async def _look_for_key(self, nodes: Nodes) -> None:
        """Deleting its key also takes a lock away."""
        if self._lock_key is None:
            return
        if not await nodes.request_unless("key_not_found", Request("GET", key_path(self._lock_key) + "?consistency=linearizable")):
            self._tenure.lose("the key of its lock was deleted")

    async def _is_held_after(self, seconds: float) -> bool:
        """Returns early if the lease is lost already, or if the block ends."""
        if self.lost.is_set():
            return False
        has_ended = await self._nodes.runtime.wait(self._ended, seconds)
        # gevent's threads survive a fork. In the child, they stop here.
        return not has_ended and not self.lost.is_set()

    async def _repeat(self, step: Callable[[Nodes], Awaitable[None]]) -> None:
        # A node that hangs must not use up the TTL.
        nodes = self._nodes.within(self._ttl * _LOST_AT / 2)
        pause, allowed = self._ttl * _RENEW_AT, time.monotonic()
        while await self._is_held_after(pause):
            try:
                await step(nodes)
                pause, allowed = self._ttl * _RENEW_AT, time.monotonic()
            except Error as error:
                # A holder who may no longer read its key would not notice that it is deleted. Its rights may be in the middle of a change.
                if error.code == "forbidden" and time.monotonic() >= allowed + self._ttl * _LOST_AT:
                    self._tenure.lose(f"its holder lacks a permission: {error}")
                nodes.ask_last()
                pause = BACKOFF_SECONDS

    async def _watch_clock(self) -> None:
        """Ends when the time is up, so that those who wait for `lost` are woken even while a renewal hangs."""
        assert self._tenure.safe_until is not None, "the first renewal comes before this job"
        while await self._is_held_after(self._tenure.safe_until - time.monotonic()):
            pass
