"""The two ways to wait: by blocking a thread, and with asyncio.

All logic of this package is written once, as coroutines that wait only through a `Runtime`. The coroutines of `Blocking` never
suspend, so `run_blocking` runs that logic without an event loop.
"""

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, Protocol, TypeVar, cast

from ._types import NotApplied

T = TypeVar("T")

_RECEIVE_BYTES = 64 << 10
# Each request takes a socket, and a program can start far more tasks than it may open files.
REQUESTS_AT_ONCE_MAX = 64
# A thread notices within this time that its work was abandoned.
_POLL_SECONDS = 0.02


class Runtime(Protocol):
    """After `seconds`, a call on a socket raises `TimeoutError`."""

    async def connect(self, host: str, port: int, seconds: float) -> socket.socket: ...

    async def send(self, link: socket.socket, data: bytes, seconds: float) -> None: ...

    async def receive(self, link: socket.socket, seconds: float) -> bytes: ...

    async def sleep(self, seconds: float) -> None: ...

    def new_event(self) -> threading.Event | asyncio.Event: ...

    async def wait(self, event: Any, seconds: float) -> bool:
        """Returns whether an event of this runtime was set in time."""

    async def take_turn(self, seconds: float) -> Callable[[], None]:
        """Waits until another request may begin. Returns the function that ends the turn."""

    def spawn(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> object:
        """Runs work in the background. `on_end` follows it, also after a failure or a cancellation."""

    async def run_unless(self, is_abandoned: Callable[[], bool], work: Coroutine[Any, Any, T]) -> T | None:
        """Returns None as soon as the work is abandoned. Whoever abandons the work of a task must also cancel that task."""

    async def finish(self, work: Coroutine[Any, Any, None]) -> None:
        """Waits for work that goes on even if the caller is cancelled."""


def run_blocking(work: Coroutine[Any, Any, T]) -> T:
    try:
        work.send(None)
    except StopIteration as finished:
        return cast(T, finished.value)
    raise AssertionError("a coroutine of the blocking client has waited for an event loop")


class Blocking:
    async def connect(self, host: str, port: int, seconds: float) -> socket.socket:
        return socket.create_connection((host, port), seconds)

    async def send(self, link: socket.socket, data: bytes, seconds: float) -> None:
        link.settimeout(seconds)
        link.sendall(data)

    async def receive(self, link: socket.socket, seconds: float) -> bytes:
        link.settimeout(seconds)
        return link.recv(_RECEIVE_BYTES)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def new_event(self) -> threading.Event:
        return threading.Event()

    async def wait(self, event: threading.Event, seconds: float) -> bool:
        return event.wait(seconds)

    async def take_turn(self, seconds: float) -> Callable[[], None]:
        """The number of threads already limits the requests."""
        return lambda: None

    def spawn(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> None:
        def run() -> None:
            try:
                run_blocking(work)
            finally:
                on_end()

        try:
            threading.Thread(target=run, daemon=True).start()
        except RuntimeError:
            # Otherwise Python would also warn of a coroutine that has never run.
            work.close()
            raise

    async def run_unless(self, is_abandoned: Callable[[], bool], work: Coroutine[Any, Any, T]) -> T | None:
        # Nothing can interrupt the lookup of a name, so the work has its own thread.
        outcome = _in_thread(lambda: run_blocking(work))
        # An event would not do: a signal handler that sets one can deadlock with the thread that it has interrupted.
        while not is_abandoned():
            if outcome.done():
                return outcome.result()
            time.sleep(_POLL_SECONDS)
        return None

    async def finish(self, work: Coroutine[Any, Any, None]) -> None:
        await work


class Asyncio:
    """It uses plain sockets instead of asyncio's streams. An idle connection then belongs to no event loop, and outlasts each."""

    def __init__(self) -> None:
        # An event loop keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()
        self._of_thread = threading.local()

    def __reduce__(self) -> tuple[Any, ...]:
        """A client that is pickled for another process leaves its tasks here."""
        return Asyncio, ()

    async def connect(self, host: str, port: int, seconds: float) -> socket.socket:
        loop = asyncio.get_running_loop()
        failure = OSError(f"{host} has no address")
        for family, kind, protocol, _, address in await _within(seconds, _resolve(host, port)):
            try:
                with contextlib.ExitStack() as unless_connected:
                    link = unless_connected.enter_context(socket.socket(family, kind, protocol))
                    link.setblocking(False)
                    await _within(seconds, loop.sock_connect(link, address))
                    unless_connected.pop_all()
                    return link
            except OSError as error:
                failure = error
        raise failure

    async def send(self, link: socket.socket, data: bytes, seconds: float) -> None:
        await _within(seconds, asyncio.get_running_loop().sock_sendall(link, data))

    async def receive(self, link: socket.socket, seconds: float) -> bytes:
        return await _within(seconds, asyncio.get_running_loop().sock_recv(link, _RECEIVE_BYTES))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def new_event(self) -> asyncio.Event:
        return asyncio.Event()

    async def wait(self, event: asyncio.Event, seconds: float) -> bool:
        with contextlib.suppress(TimeoutError):
            await _within(seconds, event.wait())
        return event.is_set()

    async def take_turn(self, seconds: float) -> Callable[[], None]:
        loop = asyncio.get_running_loop()
        if getattr(self._of_thread, "turns", None) is None or self._of_thread.turns.loop is not loop:
            self._of_thread.turns = _Turns(loop)
        turns: _Turns = self._of_thread.turns
        await turns.take(seconds)
        return turns.end

    def spawn(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> "asyncio.Task[None]":
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        # A task that is cancelled before its first step runs none of its own code, not even a `finally`.
        task.add_done_callback(lambda _: on_end())
        return task

    async def run_unless(self, is_abandoned: Callable[[], bool], work: Coroutine[Any, Any, T]) -> T | None:
        return await work

    async def finish(self, work: Coroutine[Any, Any, None]) -> None:
        await asyncio.shield(self.spawn(work, lambda: None))


class _Turns:
    """Limits the requests of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._free = asyncio.Semaphore(REQUESTS_AT_ONCE_MAX)

    async def take(self, seconds: float) -> None:
        """The wait ends by itself, because each request before this one has a timeout. A turn that comes too late is passed on."""
        deadline = time.monotonic() + seconds
        await self._free.acquire()
        if time.monotonic() > deadline:
            self.end()
            raise NotApplied(f"the request has waited for {seconds:g} s behind others of this client", "overloaded")

    def end(self) -> None:
        self._free.release()


async def _resolve(host: str, port: int) -> list[Any]:
    """The loop's own lookup would wait behind the program's `to_thread` jobs, and a lock would expire meanwhile."""
    return await asyncio.wrap_future(_in_thread(lambda: socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)))


def _in_thread(work: Callable[[], T]) -> Future[T]:
    """An executor would refuse the work once the main thread has ended, and would delay the exit of the program."""
    outcome: Future[T] = Future()
    # From here on, a caller who gives up cannot cancel the future, so it always accepts the result.
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(work())
        except BaseException as error:
            outcome.set_exception(error)

    try:
        threading.Thread(target=run, daemon=True).start()
    except RuntimeError:
        # A process may be out of threads, and early releases of Python 3.12 start none at the exit.
        run()
    return outcome


async def _within(seconds: float, work: Coroutine[Any, Any, T]) -> T:
    """Before Python 3.12, `asyncio.wait_for` can swallow the cancellation of its caller."""
    task = asyncio.create_task(work)
    try:
        await asyncio.wait([task], timeout=seconds)
    finally:
        await cancel(task)
    if task.cancelled():
        raise TimeoutError("timed out")
    return task.result()


async def cancel(task: "asyncio.Task[Any]") -> None:
    """Returns once the task has ended. Only then has the event loop let go of its socket, which may now be closed."""
    if task.cancel():
        await asyncio.wait([task])
    if not task.cancelled():
        # Otherwise asyncio would log an error that nobody has asked for.
        task.exception()
