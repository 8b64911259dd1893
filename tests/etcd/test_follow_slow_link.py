"""A standby catches up over a slow link."""

import contextlib
import socket
import threading
import time

import pytest
from aetcd import rpc

import following

BYTES_PER_SECOND = 300_000


@contextlib.contextmanager
def slow_link(endpoint):
    """Yields the URL of a relay, and an event that lets its bytes pass."""
    is_up = threading.Event()
    is_up.set()

    def pump(near, far):
        with contextlib.suppress(OSError), near:
            while data := near.recv(10_000):
                is_up.wait()
                far.sendall(data)
                time.sleep(len(data) / BYTES_PER_SECOND)

    def relay(listener):
        host, port = endpoint.rsplit(":", 1)
        with contextlib.suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection((host, int(port)))
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=pump, args=pair, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=relay, args=(listener,), daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}", is_up
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.mostly_waits
def test_a_backlog_of_new_leases_arrives_although_each_lookup_waits_behind_events(etcd, vaultdb):
    with slow_link(etcd.etcd_endpoint(0)) as (url, is_up):
        following.follow(vaultdb, "start", "--from", url)
        is_up.clear()
        for number in range(1, 31):
            following.call(etcd, "LeaseGrant", rpc.LeaseGrantRequest(ID=number, TTL=3_600))
            written = following.call(etcd, "Put", rpc.PutRequest(key=b"%d" % number, value=bytes(100_000), lease=number))
        is_up.set()
        following.wait_for_revision(vaultdb, written.header.revision)
