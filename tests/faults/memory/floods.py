"""Clients that send as fast as they can, and cancel, reset, half-close or never read."""

import contextlib
import itertools
import re
import socket
import struct
from collections.abc import Callable, Iterable, Iterator

import hpack
from checks import expect

from memory.grpc_client import MESSAGE_HEAD, field
from memory.loads import KIB, Size, in_parallel
from memory.node import HOST, LimitedNode

# A few less than the smallest budget allows.
CONNECTIONS = 280
# A client whose bytes are not taken for this long has been slowed down, and stops.
BLOCKED_SECONDS = 2
PIECE_BYTES = 64 * KIB
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, WINDOW_UPDATE = 0, 1, 3, 4, 8
END_STREAM, END_HEADERS, ACK = 1, 4, 1
INITIAL_WINDOW_SIZE, CANCEL = 4, 8
KEEPALIVE = MESSAGE_HEAD.pack(0, 2) + b"\x08\x01"


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def greeting(window_bytes: int) -> bytes:
    settings = frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, window_bytes))
    return PREFACE + settings + frame(SETTINGS, ACK, 0) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**30))


def streams(method: str, count: int) -> Iterator[tuple[int, bytes]]:
    """The number of each stream, and the frame that opens it."""
    fields = {":method": "POST", ":scheme": "http", ":authority": HOST, ":path": f"/etcdserverpb.{method}",
              "content-type": "application/grpc"}
    encoder = hpack.Encoder()
    first, later = encoder.encode(fields), encoder.encode(fields)
    for stream in range(1, 2 * count, 2):
        yield stream, frame(HEADERS, END_HEADERS, stream, later if stream > 1 else first)


def calls(method: str, message: bytes, count: int, cancels: bool = False) -> Iterator[bytes]:
    for stream, opening in streams(method, count):
        yield opening + frame(DATA, END_STREAM, stream, MESSAGE_HEAD.pack(0, len(message)) + message)
        if cancels:
            yield frame(RESET, 0, stream, struct.pack(">I", CANCEL))


def keep_open(_: socket.socket) -> None:
    pass


def half_close(client: socket.socket) -> None:
    client.shutdown(socket.SHUT_WR)


def reset(client: socket.socket) -> None:
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


def open_connections(node: LimitedNode) -> int:
    return sum(map(int, re.findall(rb"^vaultdb_connections_open\S* (\d+)$", node.http.request("GET", "/metrics")[1], re.M)))


def flood(node: LimitedNode, port: int, parts: Iterable[bytes], end: Callable[[socket.socket], None] = keep_open) -> int:
    """Sends the same on all connections, and reads nothing. Returns the highest memory meanwhile."""
    sent, earlier_peak_mib, node.peak_mib = b"".join(parts), node.peak_mib, 0

    def send(number: int) -> None:
        # The node may slow the client down, or disconnect it.
        with contextlib.suppress(OSError):
            for start in range(0, len(sent), PIECE_BYTES):
                clients[number].sendall(sent[start:start + PIECE_BYTES])
            end(clients[number])

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.socket()) for _ in range(CONNECTIONS)]
        for client in clients:
            # The buffers of a client on the same machine would otherwise hide a whole flood.
            for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                client.setsockopt(socket.SOL_SOCKET, option, 16 * KIB)
            client.settimeout(BLOCKED_SECONDS)
            client.connect((HOST, port))
        in_parallel(CONNECTIONS, send)
        expect(node.http.request("GET", "/livez")[0] == 200, "the node is not live during the flood")
    node.expect_soon("the connections are gone", lambda: 0 < open_connections(node) < 10)
    node.expect_soon("the node serves again", lambda: node.etcd.request("POST", "/v3/kv/put", b'{"key":"YQ=="}')[0] == 200)
    peak_mib, node.peak_mib = node.peak_mib, max(node.peak_mib, earlier_peak_mib)
    return peak_mib


def report(peaks: Iterable[int]) -> str:
    return f"the floods took {', '.join(map(str, peaks))} MiB"


def cancelled_calls(node: LimitedNode, size: Size) -> str:
    """Reads, and sign-ins, which anybody may send."""
    kinds = [("KV/Range", field(1, b"key"), keep_open), ("Auth/Authenticate", b"", half_close), ("KV/Put", field(1, b"key"), reset)]
    return report(flood(node, node.etcd.port, [greeting(2**30), *calls(method, message, size.flood_calls, cancels=True)], end)
                  for method, message, end in kinds)


def unread_answers(node: LimitedNode, size: Size) -> str:
    """The client gives no window, or takes nothing from its socket. The answers are the smallest, and large ones."""
    node.http.call("PUT", "/v1/kv/large", "v" * 1024 * KIB)
    kinds = [("Maintenance/Status", b""), ("KV/Range", field(1, b"key")), ("KV/Range", field(1, b"large"))]
    return report(flood(node, node.etcd.port, [greeting(window_bytes), *calls(method, message, size.flood_calls)])
                  for window_bytes, (method, message) in itertools.product([0, 2**30], kinds))


def unread_streams(node: LimitedNode, _: Size) -> str:
    """Streams that cannot send their answers get a whole window of requests, in the smallest frames and in large ones."""
    def parts(method: str, request: bytes, per_frame: int) -> Iterator[bytes]:
        yield greeting(0)
        for stream, opening in streams(method, 3):
            yield opening + frame(DATA, 0, stream, request * per_frame) * (60 * KIB // len(request) // per_frame)

    cancel_watch = MESSAGE_HEAD.pack(0, 2) + field(2, b"")
    create_watch = MESSAGE_HEAD.pack(0, 5) + field(1, field(1, b"w"))
    kinds = [("Lease/LeaseKeepAlive", KEEPALIVE), ("Watch/Watch", create_watch + cancel_watch)]
    return report(flood(node, node.etcd.port, parts(*kind, per_frame)) for kind, per_frame in itertools.product(kinds, [1, 500]))


def pipelined(node: LimitedNode, size: Size) -> str:
    """Requests of HTTP/1.1 behind one that waits: the smallest, those with the largest head, and those with a body."""
    def request(line: str, header_bytes: int = 0, body_bytes: int = 0) -> bytes:
        head = f"{line} HTTP/1.1\r\nHost: localhost\r\nPadding: {'p' * header_bytes}\r\nContent-Length: {body_bytes}\r\n\r\n"
        return head.encode() + b"v" * body_bytes

    watch = request("GET /v1/watch?prefix=pipelined/")
    kinds = [(request("GET /status") * size.flood_calls, half_close), (request("GET /status", 120 * KIB) * 20, keep_open),
             (request("PUT /v1/kv/key", 0, 31 * KIB) * 20, reset)]
    ports = [node.http.port, node.etcd.port]
    return report(flood(node, port, [watch, later], end) for port, (later, end) in itertools.product(ports, kinds))


FLOODS = (cancelled_calls, unread_answers, unread_streams, pipelined)
