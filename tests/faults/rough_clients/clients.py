"""Defines the rough clients. All of one kind run in one process of their own, so that they do not delay the probes."""

import asyncio
import multiprocessing
import socket

# More than any node has: a read waits for it until its timeout.
FAR_REVISION = 10**15
REQUEST = "{} {} HTTP/1.1\r\nHost: localhost\r\n{}\r\n"
# So that an answer that nobody reads does not fit into the client's kernel.
RECEIVE_BYTES = 4096
# A slow upload sends a piece, pauses, and never ends: the last piece goes byte by byte.
BODY_BYTES, PIECE_BYTES, PIECE_SECONDS = 1_000_000, 100_000, 0.5
RETRY_SECONDS = 1
# How long a client that does not read keeps its connection, unless the node closes it.
UNREAD_SECONDS = 20
# A client that waits disconnects after the first time and returns after the second, so that ports last.
WAIT_SECONDS, ABSENT_SECONDS = 2, 8


async def connect(port, receive_bytes=None):
    connection = socket.socket()
    connection.setblocking(False)
    if receive_bytes:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
    try:
        await asyncio.get_running_loop().sock_connect(connection, ("127.0.0.1", port))
    except BaseException:
        connection.close()
        raise
    return connection


async def send(connection, method, target, head=""):
    await asyncio.get_running_loop().sock_sendall(connection, REQUEST.format(method, target, head).encode())


async def lists(port):
    """Reads a large page."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(REQUEST.format("GET", "/v1/kv?limit=10000", "Connection: close\r\n").encode())
        status = await reader.readline()
        while await reader.read(1 << 20):
            pass
    finally:
        writer.close()
    if b" 200 " not in status:
        await asyncio.sleep(RETRY_SECONDS)


async def waits(port):
    """Asks for a revision that does not come, and disconnects."""
    with await connect(port) as connection:
        await send(connection, "GET", f"/v1/kv/k?min_revision={FAR_REVISION}&timeout=60s")
        await asyncio.sleep(WAIT_SECONDS)
    await asyncio.sleep(ABSENT_SECONDS)


async def ignores(port, target="/v1/kv?limit=10000", head=""):
    """Asks for a large answer and does not read it."""
    with await connect(port, RECEIVE_BYTES) as connection:
        await send(connection, "GET", target, head)
        await asyncio.sleep(UNREAD_SECONDS)


async def ignores_stream(port):
    await ignores(port, "/v1/kv", "Accept: application/x-ndjson\r\n")


async def uploads(port):
    """Sends a large body slowly, until the node closes the connection."""
    with await connect(port) as connection:
        await send(connection, "PUT", "/v1/kv/slow?timeout=60s", f"Content-Length: {BODY_BYTES}\r\n")
        left = BODY_BYTES
        while left > 1:
            piece = bytes(PIECE_BYTES if left > PIECE_BYTES else 1)
            await asyncio.get_running_loop().sock_sendall(connection, piece)
            left -= len(piece)
            await asyncio.sleep(PIECE_SECONDS)


async def repeat(client, port):
    while True:
        try:
            await client(port)
        except OSError:
            await asyncio.sleep(RETRY_SECONDS)


async def run_all(port, counts, seconds):
    clients = asyncio.gather(*(repeat(client, port) for client, count in counts for _ in range(count)))
    await asyncio.wait([clients], timeout=seconds)


def run(*args):
    asyncio.run(run_all(*args))


class Crowd:
    """A context manager: rough clients of some kinds, for `seconds` at most. `counts`: (client, how many)."""

    def __init__(self, port, counts, seconds):
        self.process = multiprocessing.Process(target=run, args=(port, counts, seconds), daemon=True)

    def __enter__(self):
        self.process.start()
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.join()
