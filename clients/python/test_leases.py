"""Leases and locks in `with` blocks. Needs the variables of test_vaultdb.py."""

import asyncio
import pickle
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import vaultdb
from test_async import async_client
from test_long_running import administer
from test_vaultdb import NODE, client
from vaultdb._connection import Connection

WAIT_SECONDS_MAX = 60


class Blocks(unittest.TestCase):
    def test_a_lease_outlives_one_that_nobody_renews(self):
        db = client(NODE)
        with db.lease(ttl=5) as lease, db.watch("renewed/") as changes:
            db.put("renewed/yes", "", lease=lease)
            db.put("renewed/no", "", ttl=6)
            self.assertEqual(next(event.key for event in changes if event.value is None), b"renewed/no")
            self.assertRegex(next(db.log("renewed/", by="expiry")).author, "^expiry of lease [0-9a-f]+$")
        self.assertIsNone(db.get("renewed/yes"))

    def test_a_holder_learns_that_its_lock_was_taken_away(self):
        db = client(NODE)
        for take_away in (db.revoke_lease, lambda lease: db.delete(f"taken/{lease}")):
            with self.assertRaises(vaultdb.LeaseLost), db.lock("taken", ttl=5, wait=0) as lock:
                take_away(lock.lease)
                self.assertTrue(lock.lost.wait(WAIT_SECONDS_MAX))

    def test_a_lease_is_lost_while_no_node_answers(self):
        with self.assertRaises(vaultdb.LeaseLost), client(NODE).lease(ttl=3) as lease:
            with mock.patch.object(Connection, "request", side_effect=ConnectionResetError):
                self.assertTrue(lease.lost.wait(WAIT_SECONDS_MAX))

    def test_no_second_block_runs_on_the_same_lock_or_lease(self):
        db = client(NODE)
        for held in (db.lock("twice"), db.lease()):
            with held:
                self.assertRaises(vaultdb.LeaseLost, held.__enter__)
                held.check()
            self.assertRaises(vaultdb.LeaseLost, held.__enter__)
            self.assertRaises(vaultdb.LeaseLost, held.check)

    def test_a_lock_is_kept_while_only_keepalives_are_answered(self):
        db, send = client(NODE), Connection.request

        def without_reads(connection, method, path, *rest):
            if path.startswith("/v1/kv/unread"):
                raise TimeoutError
            return send(connection, method, path, *rest)

        with db.lock("unread", ttl=5, wait=0), db.watch("clock") as changes:
            with mock.patch.object(Connection, "request", without_reads):
                self.assertEqual(db.incr("clock", ttl=6), 1)
                self.assertEqual([next(changes).value, next(changes).value], [b"1", None])

    def test_an_error_releases_the_lock_and_is_not_hidden(self):
        db = client(NODE)
        with self.assertRaises(KeyError), db.lock("failing", holder="me") as lock:
            self.assertEqual((db.lock_holder("failing"), pickle.loads(pickle.dumps(lock))), ("me", (lock.lease, lock.fence)))
            raise KeyError
        self.assertIsNone(db.lock_holder("failing"))

    def test_every_duration_may_be_a_timedelta(self) -> None:
        db, ttl = client(NODE, timeout=timedelta(seconds=30)), timedelta(days=1, milliseconds=500)
        db.put("timedelta/a", "", ttl=ttl)
        db.incr("timedelta/b", ttl=ttl)
        leases = [db.grant_lease(ttl), *(administer("GET", f"/v1/kv?prefix=timedelta/{name}")["items"][0]["lease"] for name in "ab")]
        self.assertEqual({administer("GET", f"/v1/leases/{lease}")["ttl_ms"] for lease in leases}, {86_401_000})
        with db.lock("timedelta lock", ttl, wait=timedelta(0)), db.lease(ttl):
            self.assertRaises(vaultdb.NotApplied, db.lock, "timedelta lock", wait=timedelta(milliseconds=10))
        self.assertEqual(len(list(db.log("timedelta/", since=timedelta(hours=1)))), 2)
        self.assertEqual(db.undo("timedelta/none", timedelta(0)).restored, 0)
        self.assertRaises(vaultdb.NotApplied, db.put, "timedelta/c", "", ttl=-ttl)

        async def hold() -> None:
            async with async_client(NODE).lock("timedelta lock", ttl, wait=ttl), async_client(NODE).lease(ttl):
                pass

        asyncio.run(hold())

    def test_a_lock_waits_for_longer_than_a_request(self):
        db = client(NODE)
        with ThreadPoolExecutor() as pool:
            with db.lock("awaited") as first:
                second = pool.submit(client(NODE, timeout=1).lock, "awaited", wait=WAIT_SECONDS_MAX)
                with self.assertRaises(vaultdb.NotApplied) as refused:
                    db.lock("awaited", wait=2)
                self.assertEqual((refused.exception.code, second.done()), ("locked", False))
            self.assertGreater(second.result().fence, first.fence)
