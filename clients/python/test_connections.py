"""Kept connections, and the framing of responses. Needs the variables of test_vaultdb.py."""

import contextlib
import multiprocessing
import pickle
import socket
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import vaultdb
from test_vaultdb import NODE, client
from vaultdb._connection import Connection
from vaultdb._nodes import Nodes
from vaultdb._pool import WRITE_IDLE_SECONDS_MAX
from vaultdb._runtime import run_blocking


@contextlib.contextmanager
def opened_sockets():
    sockets, connect = [], socket.create_connection

    def record(*arguments):
        sockets.append(connect(*arguments))
        return sockets[-1]

    with mock.patch("socket.create_connection", record):
        yield sockets


def read_often(db, key):
    for _ in range(100):
        assert db.get(key).value == key.encode()


class Kept(unittest.TestCase):
    def test_each_thread_needs_one_connection_and_gets_its_own_responses(self):
        keys = [f"thread/{number}" for number in range(8)]
        for key in keys:
            client(NODE).put(key, key)
        with opened_sockets() as sockets, client(NODE) as db, ThreadPoolExecutor(len(keys)) as pool:
            list(pool.map(lambda key: read_often(db, key), keys))
        self.assertLessEqual(len(sockets), len(keys))
        self.assertEqual({link.fileno() for link in sockets}, {-1})

    def test_a_forked_process_leaves_the_connection_to_its_parent(self):
        db = client(NODE)
        for key in ("parent", "child"):
            db.put(key, key)
        with opened_sockets() as sockets:
            child = multiprocessing.get_context("fork").Process(target=read_often, args=(db, "child"))
            child.start()
            read_often(db, "parent")
            child.join(60)
            read_often(db, "parent")
        self.assertEqual((child.exitcode, sockets), (0, []))

    def test_a_client_with_connections_can_be_pickled(self):
        db = client(NODE)
        db.put("pickled", "1")
        self.assertEqual(pickle.loads(pickle.dumps(db)).get("pickled").value, b"1")

    def test_no_write_goes_into_a_connection_that_was_closed_or_may_have_died(self):
        # The age of the connection is the input of the second case.
        for kill in (lambda link: link.shutdown(socket.SHUT_RD), lambda _: time.sleep(WRITE_IDLE_SECONDS_MAX)):
            with opened_sockets() as sockets:
                db = client(NODE)
                db.get("idle")
            kill(sockets[-1])
            db._nodes = db._nodes.within(0.1)
            with mock.patch("socket.create_connection", side_effect=ConnectionRefusedError):
                self.assertRaises(vaultdb.NotApplied, db.put, "idle", "")

    def test_a_connection_that_closes_as_a_write_is_sent_leaves_its_outcome_known(self):
        with opened_sockets() as sockets, mock.patch.object(Connection, "is_silent", return_value=True):
            db = client(NODE)
            db.put("closing", "1")
            sockets[-1].shutdown(socket.SHUT_RDWR)
            self.assertEqual(db.incr("closing"), 2)
            sockets[-1].shutdown(socket.SHUT_RDWR)
            self.assertRaises(vaultdb.ConditionFailed, db.put, "closing", "", if_absent=True)
            sockets[-1].shutdown(socket.SHUT_RDWR)
            self.assertRaises(vaultdb.NotApplied, db.put, "k" * 5000, "")

    def test_the_response_to_an_interrupted_request_goes_to_no_other(self):
        db = client(NODE)
        db.put("interrupted", "1")
        with mock.patch.object(Connection, "_read_head", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, db.get, "interrupted")
        self.assertIsNone(db.get("absent"))


class FullDisks(unittest.TestCase):
    def test_a_refusal_for_lack_of_space_is_final_only_once_all_nodes_have_given_it(self):
        problem = {"code": "out_of_space", "detail": "full", "applied": "no"}
        send = Nodes._send_signed_in
        refusals = []

        async def refuse_elsewhere(nodes, endpoint, request, headers):
            if endpoint == NODE:
                return await send(nodes, endpoint, request, headers)
            refusals.append(endpoint)
            return mock.Mock(status=507, endpoint=endpoint, cluster=None, problem=lambda: problem)

        with mock.patch.object(Nodes, "_send_signed_in", refuse_elsewhere):
            client("127.0.0.1:1", NODE).put("beside a full node", "")
            with self.assertRaises(vaultdb.NotApplied) as raised:
                client("127.0.0.1:1", "127.0.0.1:2").put("on full nodes", "")
        self.assertEqual((raised.exception.code, refusals), ("out_of_space", ["127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:2"]))


class Framing(unittest.TestCase):
    SIZED = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc"
    CHUNKED = b"HTTP/1.1 200\r\nTransfer-Encoding: Chunked\r\n\r\n1;x=y\r\na\r\n02\r\nbc\r\n0\r\n\r\n"

    def read(self, response, piece_bytes=1):
        """Returns the body, and whether the connection can be kept."""
        pieces = [response[at : at + piece_bytes] for at in range(0, len(response), piece_bytes)]
        connection = Connection(mock.AsyncMock(**{"receive.side_effect": [*pieces, b""]}), mock.Mock(), 1)
        run_blocking(connection.request("GET", "/", {}, b""))
        return run_blocking(connection.read_body()), connection.is_finished()

    def test_each_kind_of_body_is_read_in_pieces_of_any_size(self):
        is_kept = {
            self.SIZED: True,
            self.CHUNKED: True,
            self.CHUNKED[:-2] + b"Trailer: 1\r\n\r\n": False,
            self.SIZED.replace(b"OK", b"OK\r\nConnection: Close"): False,
            self.SIZED.replace(b"1.1", b"1.0"): False,
            b"HTTP/1.1 200 OK\r\n\r\nabc": False,
        }
        for response, expected in is_kept.items():
            for piece_bytes in (1, 2, 7, 1000):
                self.assertEqual(self.read(response, piece_bytes), (b"abc", expected), response)

    def test_a_response_that_is_cut_off_or_malformed_is_an_error(self):
        cut_off = [whole[:end] for whole in (self.SIZED, self.CHUNKED) for end in range(len(whole))]
        for response in (*cut_off, b"SSH-2.0\r\n\r\n", self.SIZED.replace(b"3", b"-3"), self.CHUNKED.replace(b"02", b"zz")):
            self.assertRaises(ConnectionError, self.read, response)
