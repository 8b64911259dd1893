"""A client outlives its cursors and its credentials. Needs the variables of test_vaultdb.py."""

import itertools
import json
import pathlib
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import vaultdb
from test_vaultdb import CA_FILE, NODE, client
from vaultdb._nodes import _ACCEPTED_AFTER_SECONDS
from vaultdb._runtime import run_blocking
from vaultdb._transport import Request

# More than a node keeps views for.
READERS = 70


def administer(method, path, **fields):
    request = Request(method, path, body=json.dumps(fields).encode() if fields else b"")
    return run_blocking(client(NODE)._nodes.request(request)).json()


class LongRunning(unittest.TestCase):
    def test_listings_go_on_at_their_revision_when_their_views_have_ended(self):
        db = client(NODE)
        keys = [b"paused/%04d" % number for number in range(1100)]
        for at in range(0, len(keys), 100):
            db.txn({"then": [{"set": {"key": key, "value": ""}} for key in keys[at : at + 100]]})
        readers = [db.items("paused/") for _ in range(READERS)]
        self.assertEqual({next(reader).key for reader in readers}, {keys[0]})
        db.delete(keys[-1])
        self.assertEqual([item.key for item in readers[0]], keys[1:])
        send = db._nodes.request

        def refuse_cursors(request):
            if "cursor=" in request.path:
                raise vaultdb.NotApplied("it is from another release", "cursor_expired")
            return send(request)

        db._nodes.request = refuse_cursors
        self.assertEqual([item.key for item in readers[1]], keys[1:])

    def test_a_move_fails_if_another_has_taken_the_folder_since_its_dry_run(self):
        db, rival = client(NODE), client(NODE)
        db.put("contested/a", "1")
        send = db._nodes.request

        def lose_the_race(request):
            if "dry_run" not in request.path and request.method == "POST":
                self.assertEqual(rival.move("contested/", "won/", prefix=True), 1)
            return send(request)

        db._nodes.request = lose_the_race
        with self.assertRaises(vaultdb.NotApplied) as refused:
            db.move("contested/", "lost/", prefix=True)
        self.assertEqual((refused.exception.code, db.get("lost/a")), ("key_not_found", None))

    def disturbed_move(self, folder, before_batch, disturb, cannot_tell=False):
        """Moves 200 keys. Another client calls `disturb` before a batch. With `cannot_tell`, the node cannot tell what is missing."""
        db, rival = client(NODE), client(NODE)
        for at in (0, 100):
            db.txn({"then": [{"set": {"key": f"{folder}/from/{number:03}", "value": ""}} for number in range(at, at + 100)]})
        send, numbers = db._nodes.request, itertools.count()

        async def request(request):
            if next(numbers) == before_batch:
                with ThreadPoolExecutor() as pool:
                    pool.submit(disturb, rival).result()
            report = (await send(request)).json()
            if cannot_tell:
                report["missing"] = None
            return mock.Mock(json=lambda: report)

        db._nodes.request = request
        return db.move(f"{folder}/from/", f"{folder}/to/", prefix=True)

    def test_a_move_fails_if_a_key_is_gone_at_its_turn(self):
        for folder, cannot_tell, code in [("told", False, "conflict"), ("untold", True, "compacted")]:
            with self.assertRaisesRegex(vaultdb.Error, "moved only 199 of 200 keys") as failed:
                self.disturbed_move(folder, 2, lambda rival, folder=folder: rival.delete(f"{folder}/from/150"), cannot_tell)
            self.assertEqual(failed.exception.code, code)
            self.assertNotIsInstance(failed.exception, vaultdb.NotApplied)

    def test_a_move_succeeds_by_its_counts_if_the_node_cannot_tell(self):
        self.assertEqual(self.disturbed_move("counted", 2, lambda rival: rival.put("counted/from/new", ""), cannot_tell=True), 200)

    def test_a_move_stops_if_its_first_batch_moves_nothing(self):
        def take_first_keys(rival):
            for number in range(128):
                rival.delete(f"overtaken/from/{number:03}")

        with self.assertRaisesRegex(vaultdb.NotApplied, "nothing was moved"):
            self.disturbed_move("overtaken", 1, take_first_keys)
        self.assertEqual(len(list(client(NODE).items("overtaken/from/"))), 72)

    def test_a_watch_notices_that_its_revision_is_lost(self):
        with client(NODE).watch("never") as changes:
            changes._changes.disconnect()
            changes._changes._received = changes._changes._reached = changes.revision + 1000
            with self.assertRaises(vaultdb.NotApplied) as refused:
                next(changes)
        self.assertEqual(refused.exception.code, "compacted")

    def test_an_outage_after_a_refused_token_is_no_refusal(self):
        db = client(NODE)
        db._nodes = db._nodes.within(2)
        failures = itertools.chain([vaultdb.NotApplied("revoked", "unauthenticated")], itertools.repeat(vaultdb.NotApplied("down")))
        with mock.patch.object(db._nodes, "_send", side_effect=failures), self.assertRaises(vaultdb.NotApplied) as failed:
            db.get("a")
        self.assertIsNone(failed.exception.code)

    @unittest.skipUnless(CA_FILE, "it needs a secure node")
    def test_a_renewed_token_file_is_read_again(self):
        with tempfile.TemporaryDirectory() as folder:
            file = pathlib.Path(folder, "token")
            db = None
            for _ in range(2):
                token = administer("POST", "/v1/tokens", name="renewed", read=["app/"])["token"]
                file.write_text(f"# for the app\n{token}\n", "utf-16")
                db = db or vaultdb.Client(NODE, ca_file=CA_FILE, token_file=str(file), timeout=1)
                self.assertIsNone(db.get("app/none"))
                administer("DELETE", "/v1/tokens/renewed")
            with self.assertRaises(vaultdb.NotApplied) as refused:
                db.get("app/none")
            self.assertEqual(refused.exception.code, "unauthenticated")

    @unittest.skipUnless(CA_FILE, "it needs a secure node")
    def test_a_holder_who_loses_the_right_to_its_key_loses_the_lock(self):
        administer("POST", "/v1/users", name="bob", password="secret")
        administer("POST", "/v1/users/bob/grant", role="root")
        db = vaultdb.Client(NODE, ca_file=CA_FILE, user="bob", password="secret")
        with self.assertRaises(vaultdb.LeaseLost), db.lock("rights", ttl=5, wait=0) as lock:
            administer("POST", "/v1/users/bob/revoke", role="root")
            self.assertTrue(lock.lost.wait(60))

    @unittest.skipUnless(CA_FILE, "it needs a secure node")
    def test_a_user_signs_in_again(self):
        administer("POST", "/v1/users", name="ada", password="secret")
        administer("POST", "/v1/users/ada/grant", role="root")
        db = vaultdb.Client(NODE, ca_file=CA_FILE, user="ada", password="secret")
        self.assertEqual(db.incr("sessions"), 1)
        administer("POST", "/v1/users/ada/password", password="secret")
        self.assertEqual(db.incr("sessions"), 2)
        administer("POST", "/v1/users/ada/password", password="other")
        self.assertRaises(vaultdb.NotApplied, db.incr, "sessions")

    @unittest.skipUnless(CA_FILE, "it needs a secure node")
    def test_a_waiter_for_a_lock_outlives_its_first_token(self):
        def issue():
            file.write_text(administer("POST", "/v1/tokens", name="waiter", write=["awaited/"])["token"])

        def wait_until(condition):
            while not condition():
                self.assertFalse(waiting.done(), "the waiter has given up")
                time.sleep(0.05)

        with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
            file, holder = pathlib.Path(folder, "token"), client(NODE)
            issue()
            waiter = vaultdb.Client(NODE, ca_file=CA_FILE, token_file=str(file))
            login = waiter._nodes._login
            with holder.lock("awaited/a"):
                waiting = pool.submit(waiter.lock, "awaited/a", wait=60)
                wait_until(lambda: len(list(holder.items("awaited/"))) == 2)
                # The age of the request is the input here: only one that has waited this long counts as accepted.
                time.sleep(_ACCEPTED_AFTER_SECONDS)
                with mock.patch.object(login, "read_again", wraps=login.read_again) as reads:
                    administer("DELETE", "/v1/tokens/waiter")
                    # The second read shows that the waiter has survived an outdated file.
                    wait_until(lambda: reads.call_count >= 2)
                issue()
            with waiting.result() as lock:
                lock.check()
