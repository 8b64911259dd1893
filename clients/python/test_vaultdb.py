"""Needs a new node at VAULTDB_ENDPOINTS; for a secure one also VAULTDB_TLS_CA and VAULTDB_TOKEN."""

import doctest
import os
import pathlib
import socket
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

import vaultdb

NODE = os.environ["VAULTDB_ENDPOINTS"]
CA_FILE = os.environ.get("VAULTDB_TLS_CA")
NOBODY = "127.0.0.1:1"


def client(*endpoints, timeout=30):
    return vaultdb.Client(endpoints, ca_file=CA_FILE, token=os.environ.get("VAULTDB_TOKEN"), timeout=timeout)


def lose_one_answer():
    """Address of a proxy that passes one request without a body on to the node, drops the answer, and stops."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        with listener, listener.accept()[0] as caller, socket.create_connection(NODE.split(":")) as node:
            node.sendall(caller.recv(65536))
            node.recv(65536)

    threading.Thread(target=serve, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


class AnyNode(unittest.TestCase):
    def test_keys_and_values_keep_every_byte(self):
        db = client(NOBODY, NODE)
        for key in (b".", b"..", b"a//b", b"a b+%2F?#", bytes(range(256))):
            for value in (b"", bytes(range(256))):
                item = vaultdb.Item(key, value, db.put(key, value))
                self.assertEqual((db.get(key), list(db.items(key))), (item, [item]))
            self.assertEqual((db.delete(key), db.delete(key), db.get(key)), (True, False, None))

    def test_a_listing_has_all_pages_of_one_revision(self):
        db = client(NODE)
        keys = [b"large/%d" % number for number in range(6)]
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda key: db.put(key, "x" * 2**20), keys))
        items = db.items("large/")
        first = next(items)
        db.delete(keys[-1])
        self.assertEqual([item.key for item in (first, *items)], keys)

    def test_a_failed_condition_changes_nothing(self):
        db = client(NODE)
        revision = db.put("once", "é", if_absent=True)
        self.assertRaises(vaultdb.ConditionFailed, db.put, "once", "2", if_absent=True)
        self.assertRaises(vaultdb.ConditionFailed, db.put, "once", "2", if_revision=revision + 1)
        self.assertRaises(vaultdb.ConditionFailed, db.delete, "once", if_revision=revision + 1)
        self.assertEqual(db.get("once"), (b"once", "é".encode(), revision))

    def test_keys_end_with_their_lease(self):
        db = client(NODE)
        lease = db.grant_lease(600)
        db.put("leased", "", lease=lease)
        db.put("expiring", "", ttl=600)
        self.assertTrue(db.txn({"if": [{"key": "expiring", "lease": "0", "is": "!="}]})["succeeded"])
        for _ in range(2):
            db.revoke_lease(lease)
        self.assertEqual((db.keep_alive(lease), db.get("leased")), (False, None))

    def test_a_lock_has_one_holder(self):
        db = client(NODE)
        first = db.lock("job", 600)
        with self.assertRaises(vaultdb.NotApplied):
            db.lock("job", 600, wait=0)
        db.revoke_lease(first.lease)
        self.assertGreater(db.lock("job", 600).fence, first.fence)

    def test_a_refused_write_is_not_applied(self):
        self.assertRaises(vaultdb.NotApplied, client(NOBODY, timeout=0.1).put, "k", "v")
        with self.assertRaises(vaultdb.NotApplied) as refused:
            client(NODE).put("k" * 5000, "v")
        self.assertEqual(refused.exception.code, "key_too_large")

    def test_only_text_and_bytes_are_values(self):
        db = client(NODE)
        db.put("typed", bytearray(b"1"))
        for value in (None, 0, [], {}):
            self.assertRaises(TypeError, db.put, "typed", value)
        self.assertEqual(db.get("typed").value, b"1")

    def test_endpoints_come_in_all_usual_forms(self):
        client(NODE).put("reached", "1")
        url = f"{'https' if CA_FILE else 'http'}://{NODE}/"
        for db in (vaultdb.Client(), client(url), client(NODE.removeprefix("localhost"))):
            self.assertEqual([db.get("reached", stale=True).value, next(db.items("reached", stale=True)).value], [b"1"] * 2)
        self.assertRaises(ValueError, client, f"{'http' if CA_FILE else 'https'}://{NODE}")

    def test_a_transaction_takes_the_bytes_that_a_read_returns(self):
        db = client(NODE)
        db.put(b"raw\xff", b"\xfe")
        item = db.get(b"raw\xff")
        done = db.txn({"if": [{"key": item.key, "value": item.value}], "then": [{"incr": {"key": b"raw\xfd", "by": -2}}]})
        self.assertEqual(done["results"], [{"value": -2}])

    def test_threads_count_without_conflicts_and_a_large_folder_is_copied(self):
        db = client(NODE)
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(sorted(pool.map(lambda _: db.incr("count"), range(200))), list(range(1, 201)))
            list(pool.map(lambda number: db.put(f"many/{number}", ""), range(200)))
        self.assertEqual((db.copy("many/", "more/", prefix=True), len(list(db.children("more/")))), (200, 200))
        self.assertRaises(vaultdb.NotApplied, db.copy, "count", "many/1")

    def test_a_token_is_not_sent_in_plain_text(self):
        self.assertRaises(ValueError, vaultdb.Client, NODE, token="secret")


@unittest.skipIf(CA_FILE, "needs a node without TLS")
class PlainNode(unittest.TestCase):
    def test_a_retried_write_is_applied_once(self):
        revision = client(lose_one_answer(), NODE).put("retried", "", if_absent=True)
        self.assertEqual(client(NODE).get("retried").revision, revision)

    def test_a_retried_increment_is_applied_once(self):
        self.assertEqual([client(lose_one_answer(), NODE).incr("once more"), client(NODE).incr("once more")], [1, 2])

    def test_a_later_refusal_never_hides_an_unknown_outcome(self):
        self.assertRaises(vaultdb.OutcomeUnknown, client(lose_one_answer(), NOBODY, timeout=1).put, "lost", "")

    def test_the_readme_works(self):
        text = pathlib.Path(__file__).with_name("README.md").read_text().replace("localhost:11000", NODE)
        result = doctest.DocTestRunner().run(doctest.DocTestParser().get_doctest(text, {}, "README.md", None, 0))
        self.assertTrue(result.attempted and not result.failed)
