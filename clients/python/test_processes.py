"""The client in processes that fork, pickle, shut down or are mocked. Needs the variables of test_vaultdb.py."""

import asyncio
import copy
import inspect
import pathlib
import pickle
import subprocess
import sys
import textwrap
import threading
import unittest
from collections.abc import Iterator
from unittest import mock

import vaultdb
from test_async import async_client
from test_vaultdb import NODE, client
from vaultdb import _leases

WAIT_SECONDS_MAX = 60
# No lease with this TTL expires during a test, so each loss has the cause that the test has arranged.
TTL_SECONDS = 600
# A child that hangs is ended by its own alarm, and so does not outlive the test.
PRELUDE = f"""
import os, signal, sys
import vaultdb

def fork():
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0, "the child has failed"
    else:
        signal.alarm({WAIT_SECONDS_MAX // 2})
    return child

def is_lost(action):
    try:
        action()
    except vaultdb.LeaseLost:
        return True
    return False
"""


def run_program(text: str, *arguments: str) -> str:
    """Returns the output of a program in a new interpreter. It must succeed, and no thread or handler of it may fail."""
    command = [sys.executable, "-B", "-c", PRELUDE + textwrap.dedent(text), *arguments]
    done = subprocess.run(command, cwd=pathlib.Path(__file__).parent, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
    return done.stdout


class Forks(unittest.TestCase):
    def test_a_child_is_told_and_leaves_the_lock_and_the_lease_to_its_parent(self) -> None:
        run_program("""
            db = vaultdb.Client()

            def hold(leave):
                with db.lock("forked", ttl=600, wait=0, holder="parent") as lock, db.lease(600) as lease:
                    events = [lock.lost, lease.lost]
                    # A renewal may hold the mutex of an event at the moment of the fork.
                    lock.lost._cond.acquire()
                    lock._ended._cond.acquire()
                    if not fork():
                        assert all(lost.is_set() and lost.wait() for lost in events)
                        assert is_lost(lock.check) and is_lost(lease.check)
                        return leave()
                    lock.lost._cond.release()
                    lock._ended._cond.release()
                    assert db.lock_holder("forked") == "parent" and db.keep_alive(lease)

            parent = os.getpid()
            for leave in (sys.exit, lambda: None):
                was_told = is_lost(lambda: hold(leave))
                if os.getpid() != parent:
                    sys.exit(not was_told)
                assert not was_told and db.lock_holder("forked") is None
        """)

    def test_a_child_cannot_begin_the_block_but_takes_its_own_lock(self) -> None:
        run_program("""
            db = vaultdb.Client()
            lock = db.lock("inherited", ttl=600, wait=0)
            if not fork():
                assert is_lost(lock.__enter__)
                with db.lock("of the child"):
                    sys.exit()
            with lock:
                assert db.lock_holder("of the child") is None
        """)

    def test_a_child_of_an_event_loop_leaves_the_lock_to_its_parent(self) -> None:
        run_program("""
            import asyncio

            async def main():
                db = vaultdb.AsyncClient()
                lock = await db.lock("forked loop", ttl=600, holder="parent")
                async with lock:
                    if not fork():
                        assert lock.lost.is_set() and await lock.lost.wait() and is_lost(lock.check)
                        await lock.__aexit__(SystemExit)
                        os._exit(0)
                    assert await db.lock_holder("forked loop") == "parent"

            asyncio.run(main())
        """)

    def test_a_child_reads_and_closes_a_watch_on_its_own_connection(self) -> None:
        run_program("""
            db = vaultdb.Client()
            with db.watch("shared/") as changes:
                stream = changes._changes._answer.stream
                db.put("shared/a", "1")
                if not fork():
                    sys.exit(changes.close())
                # A thread that waits for a change holds this mutex.
                with changes._reading:
                    if not fork():
                        os._exit(next(changes).value != b"1")
                db.put("shared/a", "2")
                assert [next(changes).value, next(changes).value] == [b"1", b"2"]
                assert changes._changes._answer.stream is stream
        """)


class Copies(unittest.TestCase):
    def check_copies(self, held: vaultdb.HeldLock | vaultdb.Lease | vaultdb.AsyncHeldLock | vaultdb.AsyncLease) -> None:
        for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
            unpickled = pickle.loads(pickle.dumps(held, protocol))
            self.assertEqual((unpickled, unpickled.lost.is_set()), (held, True))
            self.assertRaisesRegex(vaultdb.LeaseLost, "only the process that took it", unpickled.check)
        self.assertTrue(pickle.loads(pickle.dumps(held.lost)).is_set())
        for same in (held, copy.copy(held), copy.deepcopy(held)):
            same.check()

    def test_a_pickled_lock_or_lease_keeps_its_id_and_is_lost(self) -> None:
        db = client(NODE)
        for held in (db.lock("pickled lock"), db.lease()):
            self.assertRaises(vaultdb.LeaseLost, pickle.loads(pickle.dumps(held)).__enter__)
            with held:
                self.check_copies(held)

    def test_the_client_for_asyncio_and_what_it_holds_can_be_pickled(self) -> None:
        async def hold() -> None:
            db = async_client(NODE)
            async with db.lock("pickled by a task") as lock, db.lease() as lease:
                self.check_copies(lock)
                self.check_copies(lease)
                self.assertTrue(await pickle.loads(pickle.dumps(db)).keep_alive(lease))

        asyncio.run(hold())

    def test_a_mock_of_the_blocking_client_returns_no_coroutines(self) -> None:
        for stand_in in (mock.Mock(spec=vaultdb.Client), mock.create_autospec(vaultdb.Client, instance=True)):
            self.assertNotIsInstance(stand_in.get, mock.AsyncMock)
        # Newer versions of `mock` decide in this way.
        for name, method in inspect.getmembers(vaultdb.Client, inspect.isfunction):
            self.assertFalse(inspect.iscoroutinefunction(inspect.unwrap(method)), name)


class Shutdowns(unittest.TestCase):
    def test_each_task_of_the_renewals_reports_its_cancellation(self) -> None:
        async def cancel_one(index: int, has_started: bool) -> None:
            async with async_client(NODE).lock("cancelled", ttl=TTL_SECONDS) as lock:
                jobs = sorted(asyncio.all_tasks() - {asyncio.current_task()}, key=asyncio.Task.get_name)
                jobs = [job for job in jobs if job.get_coro().__qualname__.startswith("Renewed.")]
                waiter = asyncio.create_task(lock.lost.wait())
                if has_started:
                    await asyncio.sleep(0)
                jobs[index].cancel()
                await asyncio.wait_for(waiter, WAIT_SECONDS_MAX)

        for index in range(3):
            for has_started in (False, True):
                self.assertRaisesRegex(vaultdb.LeaseLost, "cancelled", asyncio.run, cancel_one(index, has_started))
                self.assertIsNone(client(NODE).lock_holder("cancelled"))

    def test_a_thread_of_the_renewals_reports_its_failure(self) -> None:
        has_failed = threading.Event()
        with mock.patch("threading.excepthook", lambda _: has_failed.set()), mock.patch.object(_leases, "_RENEW_AT", 0.0001):
            with self.assertRaisesRegex(vaultdb.LeaseLost, "has failed"), client(NODE).lease(TTL_SECONDS) as lease:
                with mock.patch.object(_leases, "keep_alive", side_effect=MemoryError):
                    self.assertTrue(lease.lost.wait(WAIT_SECONDS_MAX))
            self.assertTrue(has_failed.wait(WAIT_SECONDS_MAX))

    def test_a_lock_is_released_if_one_of_its_threads_cannot_start(self) -> None:
        db = client(NODE)
        start = threading.Thread.start
        for threads_max in range(3):
            allowed = iter(range(threads_max))

            def start_limited(thread: threading.Thread, allowed: Iterator[int] = allowed) -> None:
                if next(allowed, None) is None:
                    raise RuntimeError("can't start new thread")
                start(thread)

            with mock.patch.object(threading.Thread, "start", start_limited):
                self.assertRaises(RuntimeError, db.lock("no threads", ttl=TTL_SECONDS, wait=0).__enter__)
            self.assertIsNone(db.lock_holder("no threads"))

    def test_a_lease_is_lost_with_an_event_loop_that_closes_or_stands_still(self) -> None:
        run_program("""
            import asyncio, time
            from unittest import mock

            loop = asyncio.new_event_loop()
            stalled, closed = [loop.run_until_complete(vaultdb.AsyncClient().lease(ttl).__aenter__()) for ttl in (600, 6000)]
            with mock.patch("time.monotonic", return_value=time.monotonic() + 600):
                assert stalled.lost.is_set() and not closed.lost.is_set()
            assert stalled.lost.is_set()
            loop.close()
            assert closed.lost.is_set() and is_lost(closed.check)
            os._exit(0)
        """)

    def test_the_client_for_asyncio_works_after_the_main_thread_and_at_the_exit(self) -> None:
        output = run_program("""
            import asyncio, atexit, threading

            async def count():
                db = vaultdb.AsyncClient()
                async with db.lock("late"):
                    print(await db.incr("late count"))

            def outlive_main():
                threading.main_thread().join()
                asyncio.run(count())

            atexit.register(lambda: asyncio.run(count()))
            threading.Thread(target=outlive_main).start()
        """)
        self.assertEqual(output.split(), ["1", "2"])

    def test_the_client_for_asyncio_needs_no_thread(self) -> None:
        with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError):
            self.assertIsNone(asyncio.run(async_client(NODE).get("absent")))
