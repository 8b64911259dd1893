"""What differs in the client for asyncio. Needs the variables of test_vaultdb.py."""

import asyncio
import inspect
import os
import threading
import unittest
from unittest import mock

import vaultdb
from test_vaultdb import CA_FILE, NOBODY, NODE, client, lose_one_answer
from vaultdb._connection import Connection
from vaultdb._runtime import REQUESTS_AT_ONCE_MAX

WAIT_SECONDS_MAX = 60


def async_client(*endpoints):
    return vaultdb.AsyncClient(endpoints, ca_file=CA_FILE, token=os.environ.get("VAULTDB_TOKEN"), timeout=WAIT_SECONDS_MAX)


class WithoutLoop(unittest.TestCase):
    def test_both_clients_have_the_same_calls(self):
        def calls(kind):
            return {name: list(inspect.signature(getattr(kind, name)).parameters.values())[1:] for name in dir(kind) if name[0] != "_"}

        self.assertEqual(calls(vaultdb.AsyncClient), calls(vaultdb.Client))

    def test_a_client_outlasts_its_event_loop(self):
        db = async_client(NODE)
        self.assertEqual([asyncio.run(db.incr("loops")) for _ in range(2)], [1, 2])


class InLoop(unittest.IsolatedAsyncioTestCase):
    async def test_the_largest_values_are_written_and_listed_past_a_dead_endpoint(self):
        async with async_client(NOBODY, NODE) as db:
            items = [(b"async/%d" % number, os.urandom(3 << 19)) for number in range(4)]
            await asyncio.gather(*(db.put(*item) for item in items))
            self.assertEqual([item[:2] async for item in db.items("async/")], items)
            self.assertEqual(client(NODE).delete_prefix("async/"), 4)

    async def test_many_tasks_share_a_limited_number_of_connections(self):
        db = async_client(NODE)
        with mock.patch.object(Connection, "open", wraps=Connection.open) as opened:
            self.assertEqual(await asyncio.gather(*(db.get("absent") for _ in range(300))), [None] * 300)
        self.assertLessEqual(opened.call_count, REQUESTS_AT_ONCE_MAX)

    @unittest.skipIf(CA_FILE, "needs a node without TLS")
    async def test_a_retried_write_is_applied_once(self):
        self.assertEqual(await async_client(lose_one_answer(), NODE).incr("async once"), 1)

    async def test_a_watch_loses_nothing_to_timeouts_and_another_task_can_close_it(self):
        db = async_client(NODE)
        async with db.watch("polled") as changes:
            for value in (b"1", b"2"):
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(changes), 0.01)
                await db.put("polled", value)
                self.assertEqual((await anext(changes)).value, value)
            self.assertEqual(await asyncio.gather(anext(changes, "closed"), changes.close()), ["closed", None])

    async def test_a_lock_is_renewed_and_a_cancelled_waiter_leaves(self):
        db = async_client(NODE)
        async with db.lock("tasks", ttl=5) as lock, db.watch("tasks") as changes:
            waiter = asyncio.create_task(db.lock("tasks", ttl=600))
            queued = await anext(changes)
            waiter.cancel()
            self.assertEqual((await anext(changes))[:2], (queued.key, None))
            await db.put("tasks-clock", "", ttl=6)
            self.assertEqual([(await anext(changes)).key for _ in range(2)], [b"tasks-clock"] * 2)
            lock.check()
        self.assertIsNone(await db.lock_holder("tasks"))

    async def test_a_lock_that_is_on_its_way_to_a_cancelled_task_is_given_back(self):
        db = async_client(NODE)
        send = db._nodes.transport.send

        async def cancel_at_the_response(endpoint, request, *rest):
            answer = await send(endpoint, request, *rest)
            if request.until:
                waiter.cancel()
                await asyncio.sleep(0.05)
            return answer

        with mock.patch.object(db._nodes.transport, "send", cancel_at_the_response), self.assertRaises(asyncio.CancelledError):
            waiter = asyncio.create_task(db.lock("on its way", ttl=600))
            await waiter
        self.assertTrue(await db.lock("on its way", wait=30))

    async def test_a_cancellation_at_the_end_of_a_block_does_not_stop_the_release(self):
        db = async_client(NODE)

        async def hold():
            async with db.lock("cancelled late", ttl=600):
                await db.close()
                asyncio.current_task().cancel()

        with self.assertRaises(asyncio.CancelledError):
            await asyncio.create_task(hold())
        self.assertTrue(await db.lock("cancelled late", wait=30))

    async def test_no_request_waits_for_the_threads_of_the_program(self):
        done = threading.Event()
        self.addCleanup(done.set)
        for _ in range(40):
            asyncio.get_running_loop().run_in_executor(None, done.wait)
        self.assertIsNone(await async_client(NODE).get("absent"))

    async def test_a_holder_learns_that_its_lease_has_ended(self):
        db = async_client(NODE)
        with self.assertRaises(vaultdb.LeaseLost):
            async with db.lease(ttl=5) as lease:
                await db.revoke_lease(lease)
                await asyncio.wait_for(lease.lost.wait(), WAIT_SECONDS_MAX)
