"""Clients that hold their requests open. Probes and reads must be served in time beside them."""

import contextlib
import socket
import time

from checks import expect

from memory.loads import KIB, MIB, Size, load
from memory.node import HOST, LimitedNode

CLIENTS_PER_KIND = 60
PROBES = 50
PROBE_PAUSE_SECONDS = 0.1
# An answer that nobody reads must not fit into the client's kernel.
RECEIVE_BYTES = 4 * KIB
# These do not read a page, do not read a stream, wait for a revision that does not come, and never finish an upload.
REQUESTS = [
    "GET /v1/kv?prefix=rough/&limit=10000 HTTP/1.1\r\n",
    "GET /v1/kv?prefix=rough/ HTTP/1.1\r\nAccept: application/x-ndjson\r\n",
    f"GET /v1/kv/rough?min_revision={10**15}&timeout=60s HTTP/1.1\r\n",
    f"PUT /v1/kv/rough?timeout=60s HTTP/1.1\r\nContent-Length: {MIB}\r\n",
]


def rough_clients(node: LimitedNode, size: Size) -> str:
    load(node, "rough/", 10_000, 380)
    slowest_seconds = 0.0
    with contextlib.ExitStack() as stack:
        for request in REQUESTS * CLIENTS_PER_KIND:
            client = stack.enter_context(socket.socket())
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BYTES)
            client.connect((HOST, node.http.port))
            client.sendall(f"{request}Host: localhost\r\n\r\n".encode())
        for path in ["/livez", f"/v1/kv/rough/{0:012}"] * PROBES:
            began = time.monotonic()
            status, body = node.http.request("GET", path)
            slowest_seconds = max(slowest_seconds, time.monotonic() - began)
            expect(status == 200, f"{path}: status {status}: {body[:300]!r}")
            time.sleep(PROBE_PAUSE_SECONDS)
    expect(slowest_seconds <= size.probe_seconds_max, f"a probe took {slowest_seconds:.1f} s")
    return f"the slowest probe took {slowest_seconds * 1000:.0f} ms"
