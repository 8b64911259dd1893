"""The loads. Each returns what it has to report, and fails at any answer that is neither a success nor a clear refusal."""

import base64
import contextlib
import dataclasses
import functools
import http.client
import json
import os
import socket
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from checks import expect
from endpoint import Endpoint, exchange

from memory import grpc_client
from memory.grpc_client import field
from memory.node import HOST, WAIT_SECONDS_MAX, LimitedNode

KIB, MIB = 2**10, 2**20
UPLOADERS = 200
# A port at its limit closes a connection that sends no request for so long.
SILENCE_SECONDS_MAX = 0.25
READERS = 8
LOADERS = 4
RANGE_VALUE_BYTES = 16 * KIB
BATCH_PAIRS = 128
WATCHERS_PER_CONNECTION = 100
RETRY_SECONDS = 0.1

Result = TypeVar("Result")


@dataclasses.dataclass(frozen=True)
class Size:
    uploads_per_client: int
    range_mib: int
    deleted_keys: int
    deleted_value_bytes: int
    watchers: int
    watched_mib: int
    flood_calls: int
    stalled_mib: int
    ttl_writes: int
    probe_seconds_max: int


def in_parallel(threads: int, work: Callable[[int], Result], numbers: Iterable[int] | None = None) -> list[Result]:
    pool = ThreadPoolExecutor(threads)
    try:
        return list(pool.map(work, range(threads) if numbers is None else numbers))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def is_served(status: int, body: bytes) -> bool:
    is_refused = status == 429 and (b'"overloaded"' in body or b"too many requests" in body)
    expect(status == 200 or is_refused, f"status {status}: {body[:300]!r}")
    return not is_refused


def is_grpc_served(answer: grpc_client.Answer) -> bool:
    is_refused = "too%20many%20requests" in answer.headers.get("grpc-message", "")
    expect(is_refused or not answer.has_ended or answer.headers.get("grpc-status") == "0", f"gRPC: {answer.headers}")
    return not is_refused


def tally(outcomes: list[bool]) -> str:
    expect(any(outcomes), "all were refused")
    return f"{sum(outcomes)} served, {len(outcomes) - sum(outcomes)} refused"


def load(node: LimitedNode, prefix: str, keys: int, value_bytes: int) -> None:
    def write(first: int) -> None:
        pairs = {f"{prefix}{key:012}": os.urandom(value_bytes // 2).hex() for key in range(first, min(first + BATCH_PAIRS, keys))}
        body = json.dumps(pairs).encode()
        node.expect_soon("a batch is written", lambda: is_served(*node.http.request("POST", "/key?timeout=60s", body)))

    in_parallel(LOADERS, write, range(0, keys, BATCH_PAIRS))


def count(node: LimitedNode, prefix: str) -> int:
    request = {"key": b64(prefix.encode()), "range_end": b64(prefix.encode() + b"\xff"), "count_only": True}
    return int(node.etcd.call("POST", "/v3/kv/range", request).get("count", 0))


def send_body(endpoint: Endpoint, method: str, path: str, body: bytes) -> bool:
    """Among so many threads, one may be slow to send its request after it has connected. Only then may it get no response."""
    with contextlib.closing(endpoint.connect()) as connection:
        began = time.monotonic()
        connection.request(method, path, headers=endpoint.headers | {"content-length": str(len(body))})
        was_silent = time.monotonic() - began >= SILENCE_SECONDS_MAX
        try:
            connection.send(body)
            response = connection.getresponse()
        except ConnectionError as error:
            expect(was_silent, f"{path} got no response: {error!r}")
            return False
        return is_served(response.status, response.read())


def uploads(node: LimitedNode, size: Size) -> str:
    """First on the HTTP port, then over gRPC, then through the gateway."""
    value = os.urandom(MIB)
    gateway_body = json.dumps({"key": b64(b"upload/gateway"), "value": b64(value)}).encode()

    def over_http(client: int) -> bool:
        return send_body(node.http, "PUT", f"/v1/kv/upload/{client}?timeout=60s", value)

    def over_grpc(client: int) -> bool:
        with contextlib.closing(grpc_client.Connection(node.etcd.port)) as connection:
            return is_grpc_served(connection.call("KV/Put", field(1, b"upload/%d" % client) + field(2, value)))

    def over_gateway(_: int) -> bool:
        return send_body(node.etcd, "POST", "/v3/kv/put", gateway_body)

    clients = [*range(UPLOADERS)] * size.uploads_per_client
    return "; ".join(tally(in_parallel(UPLOADERS, upload, clients)) for upload in (over_http, over_grpc, over_gateway))


@functools.cache
def load_range(node: LimitedNode, size: Size) -> int:
    """Returns the size of the values."""
    load(node, "range/", size.range_mib * MIB // RANGE_VALUE_BYTES, RANGE_VALUE_BYTES)
    return size.range_mib * MIB


def download(endpoint: Endpoint, path: str, body: bytes | None, bytes_min: int) -> bool:
    with contextlib.closing(endpoint.connect()) as connection:
        connection.request("POST" if body else "GET", path, body, endpoint.headers | {"accept": "application/x-ndjson"})
        response = connection.getresponse()
        if response.status != 200:
            return is_served(response.status, response.read())
        received = sum(map(len, iter(lambda: response.read(MIB), b"")))
        expect(received >= bytes_min and not response.length, f"{path} ended after {received} bytes")
        return True


def ranges(node: LimitedNode, size: Size) -> str:
    """In the same order as the uploads."""
    bytes_min = load_range(node, size)

    def over_http(_: int) -> bool:
        return download(node.http, "/v1/kv?prefix=range/&timeout=60s", None, bytes_min)

    def over_grpc(_: int) -> bool:
        with contextlib.closing(grpc_client.Connection(node.etcd.port)) as connection:
            answer = connection.call("KV/Range", field(1, b"range/") + field(2, b"range0"))
        served = is_grpc_served(answer)
        expect(not served or (answer.messages == 1 and answer.size >= bytes_min), f"the range ended after {answer.size} bytes")
        return served

    def over_gateway(_: int) -> bool:
        body = json.dumps({"key": b64(b"range/"), "range_end": b64(b"range0")}).encode()
        return download(node.etcd, "/v3/kv/range", body, bytes_min)

    return "; ".join(tally(in_parallel(READERS, read)) for read in (over_http, over_grpc, over_gateway))


def backup(node: LimitedNode, size: Size) -> str:
    return tally([download(node.http, "/v1/snapshot?timeout=60s", None, load_range(node, size))])


def watch_over_http(node: LimitedNode, stack: contextlib.ExitStack) -> bool:
    with contextlib.ExitStack() as own:
        client = own.enter_context(socket.create_connection((HOST, node.http.port), WAIT_SECONDS_MAX))
        client.sendall(b"GET /v1/watch?prefix=watched/ HTTP/1.1\r\nHost: localhost\r\n\r\n")
        response = own.enter_context(http.client.HTTPResponse(client))
        response.begin()
        if response.status != 200:
            return is_served(response.status, response.read())
        stack.enter_context(own.pop_all())
        return True


def watch_over_grpc(node: LimitedNode, stack: contextlib.ExitStack, streams: int) -> list[bool]:
    connection = stack.enter_context(contextlib.closing(grpc_client.Connection(node.etcd.port)))
    requests = [field(1, field(1, b"watched/") + field(2, b"watched0"))] * (WATCHERS_PER_CONNECTION // streams)
    answers = [connection.send("Watch/Watch", requests, is_unary=False) for _ in range(streams)]
    while not all(answer.has_ended or answer.messages >= len(requests) for answer in answers):
        connection.receive()
    return [is_grpc_served(answer) for answer in answers for _ in requests]


def watchers(node: LimitedNode, size: Size) -> str:
    """As many on each port. Over gRPC, half of them have a stream each. None reads an event."""
    with contextlib.ExitStack() as stack:
        # The watchers take all other connections.
        writer = stack.enter_context(contextlib.closing(node.http.connect()))

        def write(value_bytes: int) -> bool:
            return is_served(*exchange(writer, "PUT", "/v1/kv/watched/key?timeout=60s", os.urandom(value_bytes), {}))

        write(1)
        connections = range(size.watchers // WATCHERS_PER_CONNECTION)
        on_grpc = [each for number in connections for each in watch_over_grpc(node, stack, WATCHERS_PER_CONNECTION if number % 2 else 1)]
        on_http = [watch_over_http(node, stack) for _ in range(size.watchers)]
        written = [write(value_bytes) for _ in range(size.watched_mib // 2) for value_bytes in [16 * KIB] * 64 + [MIB]]
    node.expect_soon("the watchers are gone", lambda: b"\nvaultdb_watch_watchers 0\n" in node.http.request("GET", "/metrics")[1])
    return f"{tally(on_http)}; {tally(on_grpc)}; writes: {tally(written)}"


def delete(node: LimitedNode, size: Size) -> str:
    """Meanwhile a client asks for all that must not wait for the delete."""
    load(node, "deleted/", size.deleted_keys, size.deleted_value_bytes)
    lease = {"ID": node.etcd.call("POST", "/v3/lease/grant", {"TTL": 60})["ID"]}
    node.http.call("PUT", "/v1/kv/kept", "value")
    longest = 0.0
    with ThreadPoolExecutor(1) as pool:
        deleted = pool.submit(node.http.call, "DELETE", "/v1/kv?prefix=deleted/&timeout=60s")
        while not deleted.done():
            began = time.monotonic()
            for path in ("/livez", "/status", "/v1/kv/kept?consistency=stale"):
                expect(node.http.request("GET", path)[0] == 200, f"{path} failed during the delete")
            expect("TTL" in node.etcd.call("POST", "/v3/lease/keepalive", lease).get("result", {}), "a keepalive failed")
            longest = max(longest, time.monotonic() - began)
            time.sleep(RETRY_SECONDS)
    expect(deleted.result()["deleted"] == size.deleted_keys and count(node, "deleted/") == 0, f"the delete returned {deleted.result()}")
    return f"a probe, the status, a stale read and a keepalive took up to {longest:.2f} s together"


def killed_delete(node: LimitedNode, size: Size) -> str:
    """The node is killed once the delete is committed, and has to apply it again."""
    load(node, "killed/", size.deleted_keys, size.deleted_value_bytes)
    before = node.http.call("GET", "/status")["raft"]["last_log"]
    with contextlib.closing(node.http.connect()) as connection:
        connection.request("DELETE", "/v1/kv?prefix=killed/&timeout=60s")
        node.expect_soon("the delete is committed", lambda: node.http.call("GET", "/status")["raft"]["committed"] > before)
        node.expect_running()
        node.kill()
    node.restart()
    left = count(node, "killed/")
    # The node commits entries of its own, too. So it may have been killed before the delete.
    expect(left in (0, size.deleted_keys), f"{left} keys are left")
    return f"{left} keys are left"


def join(node: LimitedNode, size: Size) -> str:
    keys = load_range(node, size) // RANGE_VALUE_BYTES
    with LimitedNode(node.site, "learner", node.memory_mib_max, "-join", f"{HOST}:{node.http.port}", "--learner") as new:
        new.wait_ready()
        expect(count(new, "range/") == keys, "the new node lacks keys")
        return f"the new node took {new.peak_mib} MiB"


LOADS = (uploads, ranges, backup, watchers, join, delete, killed_delete)
