"""The loads of a session store, which writes each key with a TTL."""

import re
import socket

from checks import expect

from memory.loads import Size, in_parallel
from memory.node import HOST, WAIT_SECONDS_MAX, LimitedNode

WRITERS = 50
PIPELINED_WRITES = 10
HOT_KEYS = 1_000
ROUNDS = 4


def write_with_ttl(node: LimitedNode, writes: int, keys: int) -> None:
    """Writes the keys in turn. Pipelining saves most of the time that Python would take."""
    def write(writer: int) -> None:
        with socket.create_connection((HOST, node.http.port), WAIT_SECONDS_MAX) as link, link.makefile("rb") as responses:
            for first in range(writer * PIPELINED_WRITES, writes, WRITERS * PIPELINED_WRITES):
                numbers = range(first, min(first + PIPELINED_WRITES, writes))
                request = b"PUT /v1/kv/sessions/%d?ttl=24h&timeout=60s HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\ncart"
                link.sendall(b"".join(request % (number % keys) for number in numbers))
                for _ in numbers:
                    # The body of a response is its only line that begins with a brace.
                    body = next((line for line in responses if line.startswith(b"{")), b"")
                    expect(body.startswith(b'{"revision"'), f"a write failed: {body!r}")

    in_parallel(WRITERS, write)


def gauge(node: LimitedNode, name: str) -> int:
    return int(re.search(rf"^{name} (\d+)", node.http.request("GET", "/metrics")[1].decode(), re.MULTILINE)[1])


def delete_sessions(node: LimitedNode) -> None:
    node.http.call("DELETE", "/v1/kv?prefix=sessions/&timeout=60s")


def rewritten_keys(node: LimitedNode, size: Size) -> str:
    """The same keys are written again and again, many times as often as the node has room for leases."""
    others = gauge(node, "vaultdb_leases")
    peaks = []
    for _ in range(ROUNDS):
        node.peak_mib = 0
        write_with_ttl(node, size.ttl_writes // ROUNDS, HOT_KEYS)
        peaks.append(node.peak_mib)
    leases = gauge(node, "vaultdb_leases")
    expect(HOT_KEYS <= leases <= HOT_KEYS + others, f"{HOT_KEYS} keys have {leases} leases")
    delete_sessions(node)
    node.peak_mib = max(peaks)
    return f"{size.ttl_writes} writes left {leases} leases; the peaks of {ROUNDS} rounds were {peaks} MiB"


def most_leases(node: LimitedNode, size: Size) -> str:
    """The node gets as many leases as it allows, and one delete ends them all."""
    others = gauge(node, "vaultdb_leases")
    keys = min(gauge(node, "vaultdb_leases_max") - others, size.ttl_writes)
    write_with_ttl(node, keys, keys)
    delete_sessions(node)
    left = gauge(node, "vaultdb_leases")
    expect(left <= others, f"{left} leases are left")
    return f"one delete ended {keys} leases"


SESSIONS = (rewritten_keys, most_leases)
