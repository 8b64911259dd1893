"""The client whose calls block."""

import contextlib
import functools
import inspect
import math
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, TypeVar

from ._calls import BaseClient, Calls
from ._encoding import Duration, to_seconds
from ._leases import TTL_SECONDS_DEFAULT, Renewed
from ._locks import wait_for_lock
from ._pages import Pages
from ._runtime import Blocking, run_blocking
from ._tenure import Lost
from ._types import Event, Lock
from ._watch import Changes

P = ParamSpec("P")
T = TypeVar("T")
Block = TypeVar("Block", bound="_Block")


def _blocking(call: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    @functools.wraps(call)
    def run(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_blocking(call(self, *args, **kwargs))

    return _as_method_of_client(run)


def _iterating(call: Callable[Concatenate[Any, P], Pages[T]]) -> Callable[Concatenate[Any, P], Iterator[T]]:
    @functools.wraps(call)
    def run(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return _iterate(call(self, *args, **kwargs))

    return _as_method_of_client(run)


def _as_method_of_client(method: Callable[P, T]) -> Callable[P, T]:
    # `mock` follows `__wrapped__`, and would take the method for a coroutine. Only the signature is needed from there.
    vars(method)["__signature__"] = inspect.signature(method)
    del vars(method)["__wrapped__"]
    # pickle finds a function by these names.
    method.__module__ = __name__
    method.__qualname__ = f"Client.{method.__name__}"
    return method


def _iterate(entries: Pages[T]) -> Iterator[T]:
    with contextlib.suppress(StopAsyncIteration):
        while True:
            yield run_blocking(anext(entries))


class _Block(Renewed[threading.Event]):
    def __enter__(self: Block) -> Block:
        run_blocking(self._begin())
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        run_blocking(self._end(failure))


class Lease(_Block, str):
    """The id of a lease, for use in a `with` block."""


class HeldLock(_Block, Lock):
    """A lock. Only a `with` block renews and releases it."""


class Watch(Iterator[Event]):
    """Yields every change once and in order. If its node fails, it continues on another one."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        self._mutex_of_process: dict[int, threading.Lock] = {}

    @property
    def _reading(self) -> threading.Lock:
        """A forked process needs its own mutex, because a thread of its parent may have held the old one."""
        return self._mutex_of_process.setdefault(os.getpid(), threading.Lock())

    @property
    def revision(self) -> int:
        """All changes up to this revision have been yielded. A later watch continues with it as `since`."""
        return self._changes.revision

    def __next__(self) -> Event:
        """After an `Error` another call tries again, unless its code is "compacted": then changes were missed."""
        with self._reading:
            run_blocking(self._changes.fill())
            if self._changes.is_closed:
                self._changes.disconnect()
                raise StopIteration
            return self._changes.events.popleft()

    def close(self) -> None:
        """Ends the iteration at once, also in another thread."""
        self._changes.interrupt()
        if self._reading.acquire(blocking=False):
            self._changes.disconnect()
            self._reading.release()

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Client(BaseClient):
    """Keys and values are bytes; a str is encoded as UTF-8. Threads may share a client, and a forked process may go on using it."""

    _new_runtime = Blocking

    get = _blocking(Calls.get)
    put = _blocking(Calls.put)
    delete = _blocking(Calls.delete)
    delete_prefix = _blocking(Calls.delete_prefix)
    delete_all = _blocking(Calls.delete_all)
    txn = _blocking(Calls.txn)
    incr = _blocking(Calls.incr)
    items = _iterating(Calls.items)
    children = _iterating(Calls.children)
    search = _iterating(Calls.search)
    history = _iterating(Calls.history)
    log = _iterating(Calls.log)
    undo = _blocking(Calls.undo)
    undo_all = _blocking(Calls.undo_all)
    copy = _blocking(Calls.copy)
    move = _blocking(Calls.move)
    grant_lease = _blocking(Calls.grant_lease)
    keep_alive = _blocking(Calls.keep_alive)
    revoke_lease = _blocking(Calls.revoke_lease)
    lock_holder = _blocking(Calls.lock_holder)

    def watch(self, prefix: str | bytes = "", *, key: str | bytes | None = None, since: int | None = None) -> Watch:
        """The changes of the keys that begin with `prefix`, or of one `key`, after revision `since` or else after this call."""
        return Watch(run_blocking(Changes.open(self._nodes, prefix, key, since)))

    def lease(self, ttl: Duration = TTL_SECONDS_DEFAULT) -> Lease:
        """Grants a lease for a `with` block, which renews it and then revokes it."""
        lease = Lease(self.grant_lease(ttl))
        lease._bind(self._nodes, Lost, str(lease), to_seconds(ttl))
        return lease

    def lock(self, name: str | bytes, ttl: Duration | None = None, *, holder: str = "", wait: Duration | None = None) -> HeldLock:
        """Waits for a lock, also through an outage. After `wait` seconds it raises `NotApplied` with the code "locked"."""
        seconds = TTL_SECONDS_DEFAULT if ttl is None else to_seconds(ttl)
        acquired = run_blocking(wait_for_lock(self._nodes, name, seconds, holder, math.inf if wait is None else to_seconds(wait)))
        lock = HeldLock(*acquired)
        lock._bind(self._nodes, Lost, lock.lease, seconds, name)
        return lock

    def close(self) -> None:
        """Closes the idle connections. A later call opens a new one."""
        self._nodes.transport.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
