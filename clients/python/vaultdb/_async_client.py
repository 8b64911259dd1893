"""The client for asyncio."""

import asyncio
import functools
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, ParamSpec, TypeVar

from ._calls import Calls
from ._encoding import Duration, to_seconds
from ._leases import TTL_SECONDS_DEFAULT, Renewed
from ._locks import wait_unless_cancelled
from ._runtime import Asyncio, cancel
from ._tenure import AsyncLost
from ._types import Event, Lock
from ._watch import Changes

P = ParamSpec("P")
Opened = TypeVar("Opened", bound=AbstractAsyncContextManager[Any])
Block = TypeVar("Block", bound="_Block")


class Opening(Coroutine[Any, Any, Opened]):
    """A coroutine that `async with` takes directly, in place of `async with await`."""

    def __init__(self, work: Coroutine[Any, Any, Opened]) -> None:
        self._work = work

    def send(self, value: Any) -> Any:
        return self._work.send(value)

    def throw(self, *failure: Any) -> Any:
        return self._work.throw(*failure)

    def close(self) -> None:
        self._work.close()

    def __await__(self) -> Generator[Any, None, Opened]:
        return self._work.__await__()

    async def __aenter__(self) -> Opened:
        self._opened = await self._work
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(self, *failure: Any) -> None:
        await self._opened.__aexit__(*failure)


def _opening(call: Callable[P, Coroutine[Any, Any, Opened]]) -> Callable[P, Opening[Opened]]:
    @functools.wraps(call)
    def begin(*args: P.args, **kwargs: P.kwargs) -> Opening[Opened]:
        return Opening(call(*args, **kwargs))

    return begin


class _Block(Renewed[asyncio.Event]):
    async def __aenter__(self: Block) -> Block:
        await self._begin(asyncio.get_running_loop())
        return self

    async def __aexit__(self, failure: object, *_: object) -> None:
        await self._end(failure)


class AsyncLease(_Block, str):
    """The id of a lease, for use in an `async with` block."""


class AsyncHeldLock(_Block, Lock):
    """A lock. Only an `async with` block renews and releases it."""


class AsyncWatch(AsyncIterator[Event]):
    """Like `Watch`. A wait for the next change may be cancelled, and loses nothing."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        # The read is a task of its own, so that a caller's timeout does not cost the connection.
        self._reading: asyncio.Task[None] | None = None

    @property
    def revision(self) -> int:
        """All changes up to this revision have been yielded. A later watch continues with it as `since`."""
        return self._changes.revision

    async def __anext__(self) -> Event:
        while not self._changes.is_closed:
            if self._changes.events:
                return self._changes.events.popleft()
            if self._reading is None:
                self._reading = asyncio.create_task(self._changes.fill())
            elif not self._reading.done():
                await asyncio.wait([self._reading])
            else:
                finished, self._reading = self._reading, None
                if not finished.cancelled():
                    finished.result()
        raise StopAsyncIteration

    async def close(self) -> None:
        """Ends the iteration, also in another task."""
        self._changes.interrupt()
        if self._reading:
            await cancel(self._reading)
        self._changes.disconnect()

    async def __aenter__(self) -> "AsyncWatch":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class AsyncClient(Calls):
    """Has the calls of `Client`, for `await`, `async for` and `async with`. A write that is cancelled may still take effect."""

    _new_runtime = Asyncio

    @_opening
    async def watch(self, prefix: str | bytes = "", *, key: str | bytes | None = None, since: int | None = None) -> AsyncWatch:
        """The changes of the keys that begin with `prefix`, or of one `key`, after revision `since` or else after this call."""
        return AsyncWatch(await Changes.open(self._nodes, prefix, key, since))

    @_opening
    async def lease(self, ttl: Duration = TTL_SECONDS_DEFAULT) -> AsyncLease:
        """Grants a lease for an `async with` block, which renews it and then revokes it."""
        lease = AsyncLease(await self.grant_lease(ttl))
        lease._bind(self._nodes, AsyncLost, str(lease), to_seconds(ttl))
        return lease

    @_opening
    async def lock(
        self, name: str | bytes, ttl: Duration | None = None, *, holder: str = "", wait: Duration | None = None
    ) -> AsyncHeldLock:
        """Waits for a lock, also through an outage. After `wait` seconds it raises `NotApplied` with the code "locked"."""
        seconds = TTL_SECONDS_DEFAULT if ttl is None else to_seconds(ttl)
        wait_seconds = math.inf if wait is None else to_seconds(wait)
        lock = AsyncHeldLock(*await wait_unless_cancelled(self._nodes, name, seconds, holder, wait_seconds))
        lock._bind(self._nodes, AsyncLost, lock.lease, seconds, name)
        return lock

    async def close(self) -> None:
        """Closes the idle connections. A later call opens a new one."""
        self._nodes.transport.close()

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
