"""Watches, tokens and certificate files. Needs the same node as test_vaultdb."""

import asyncio
import contextlib
import itertools
import os
import pathlib
import socket
import tempfile
import threading
import traceback
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import vaultdb
from test_async import async_client
from test_vaultdb import CA_FILE, NOBODY, NODE, client


@contextlib.contextmanager
def failing_node(last_bytes: bytes) -> Iterator[str]:
    """Address of a proxy that passes one request on to the node, and its answer up to `last_bytes`."""
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(30)
    host, port = NODE.split(":")

    def serve() -> None:
        with listener, listener.accept()[0] as caller, socket.create_connection((host, int(port)), 30) as node:
            node.sendall(caller.recv(65536))
            passed = b""
            while not passed.endswith(last_bytes) and (byte := node.recv(1)):
                passed += byte
                caller.sendall(byte)

    with ThreadPoolExecutor() as pool:
        served = pool.submit(serve)
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        served.result()


@contextlib.contextmanager
def hanging_lookups() -> Iterator[threading.Event]:
    """No new connection gets past the name of its node. The event is set once one has tried."""
    has_begun, may_end = threading.Event(), threading.Event()

    def hang(*_: object, **__: object) -> None:
        has_begun.set()
        may_end.wait(120)
        raise socket.gaierror

    try:
        with mock.patch("socket.getaddrinfo", hang):
            yield has_begun
    finally:
        may_end.set()


class AnyNode(unittest.TestCase):
    def test_a_watch_has_every_later_change_with_every_byte(self) -> None:
        db, key, value = client(NOBODY, NODE), b"seen/\xff +\n", bytes(range(256)) * 4096
        db.put(key, "earlier")
        with db.watch("seen/") as of_prefix, db.watch(key=key) as of_key:
            db.put("unseen", "")
            revision = db.put(key, value)
            db.delete(key)
            for watch in (of_prefix, of_key):
                self.assertEqual([next(watch), next(watch)], [(key, value, revision), (key, None, revision + 1)])
                self.assertEqual(watch.revision, revision + 1)

    def test_the_revision_of_a_watch_waits_for_the_last_event(self) -> None:
        db = client(NODE)
        revision = db.txn({"then": [{"set": {"key": f"pair/{name}", "value": ""}} for name in "ab"]})["revision"]
        with db.watch("pair/", since=revision - 1) as watch:
            self.assertEqual([(next(watch).key, watch.revision) for _ in "ab"], [(b"pair/a", revision - 1), (b"pair/b", revision)])

    def test_another_thread_can_close_a_watch(self) -> None:
        db, is_reading = client(NODE), threading.Event()
        watch = db.watch("closed/")
        db.put("closed/a", "")
        with ThreadPoolExecutor() as pool:
            read = pool.submit(lambda: [is_reading.set() for _ in watch])
            self.assertTrue(is_reading.wait(30))
            watch.close()
            self.assertEqual(len(read.result(30)), 1)

    def test_a_watch_is_closed_during_an_outage(self) -> None:
        watch = client(NODE).watch("outage/")
        watch._changes.disconnect()
        with ThreadPoolExecutor() as pool, hanging_lookups() as has_begun:
            read = pool.submit(list, watch)
            self.assertTrue(has_begun.wait(30))
            watch.close()
            self.assertEqual(read.result(30), [])

    def test_a_watch_of_asyncio_is_closed_during_an_outage(self) -> None:
        async def close() -> None:
            watch = await async_client(NODE).watch("outage/")
            watch._changes.disconnect()
            with hanging_lookups() as has_begun:
                read = asyncio.ensure_future(anext(watch, "closed"))
                self.assertTrue(await asyncio.to_thread(has_begun.wait, 30))
                self.assertEqual(await asyncio.wait_for(asyncio.gather(read, watch.close()), 30), ["closed", None])

        asyncio.run(close())

    def test_a_watch_that_would_miss_changes_is_refused(self) -> None:
        with self.assertRaises(vaultdb.NotApplied) as refused:
            client(NODE).watch(since=2**40)
        self.assertEqual(refused.exception.code, "compacted")


@unittest.skipIf(CA_FILE, "needs a node without TLS")
class PlainNode(unittest.TestCase):
    def test_a_watch_resumes_on_another_node_without_a_gap(self) -> None:
        # Before any event, within a line, within a revision, and between two revisions.
        for number, last_bytes in enumerate([b"\r\n\r\n", b'"value":"b', b"}\n\nevent: set\n", b'"value":"c"']):
            with self.subTest(last_bytes), failing_node(last_bytes) as failing:
                db, prefix = client(NODE), f"resumed{number}/"
                with client(failing, NODE).watch(prefix) as watch:
                    db.txn({"then": [{"set": {"key": prefix + name, "value": name}} for name in "ab"]})
                    db.put(prefix + "c", "c")
                    db.put(prefix + "d", "d")
                    self.assertEqual([event.value for event in itertools.islice(watch, 4)], [b"a", b"b", b"c", b"d"])


@unittest.skipUnless(CA_FILE, "needs a secure node")
class SecureNode(unittest.TestCase):
    def test_a_token_is_trimmed(self) -> None:
        for form in ("{}\n", " {}\r\n", "\ufeff{}\r\n", "\n\ufeff {}", "\xef\xbb\xbf{}"):
            self.assertIsNone(vaultdb.Client(NODE, ca_file=CA_FILE, token=form.format(os.environ["VAULTDB_TOKEN"])).get("absent"))

    def test_no_error_has_the_token(self) -> None:
        token = os.environ["VAULTDB_TOKEN"]
        for wrong in (f"{token}\n{token}", f"{token} x", f"“{token}”", f"{token}\0", f"{token}x"):
            with self.assertRaises((ValueError, vaultdb.NotApplied)) as refused:
                vaultdb.Client(NODE, ca_file=CA_FILE, token=wrong).get("absent")
            self.assertNotIn(token, "".join(traceback.format_exception(refused.exception)) + repr(refused.exception))

    def test_the_authority_may_be_saved_on_windows(self) -> None:
        text = pathlib.Path(CA_FILE).read_text().replace("\n", "\r\n")
        with tempfile.NamedTemporaryFile() as file:
            for saved in (text.encode(), text.encode("utf-8-sig"), text.encode("utf-16"), f" {text} ".encode()):
                pathlib.Path(file.name).write_bytes(saved)
                self.assertIsNone(vaultdb.Client(NODE, ca_file=file.name, token=os.environ["VAULTDB_TOKEN"]).get("absent"))
