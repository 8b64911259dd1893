"""Small unary gRPC calls, one at a time, on a plain socket (RFC 9113). grpcio needs as much CPU time for a call as etcd does."""

import functools
import itertools
import socket
import struct
import urllib.parse

import hpack

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4
INITIAL_WINDOW_SIZE = 4
FRAME_HEAD = struct.Struct(">3sBBI")
MESSAGE_HEAD = struct.Struct(">BI")
FRAME_BYTES_MAX = 16_384
# A request must fit into the window with which a stream begins.
WINDOW_BYTES_DEFAULT = 65_535
RECEIVE_WINDOW_BYTES = 2**30


@functools.cache
def encode_headers(endpoint, path):
    """A new encoder refers to nothing that was sent before, so the result can be sent again."""
    target = {":method": "POST", ":scheme": "http", ":authority": endpoint, ":path": path}
    return hpack.Encoder().encode(target | {"content-type": "application/grpc", "te": "trailers"}, huffman=False)


class Connection:
    def __init__(self, endpoint, timeout):
        self.endpoint = endpoint
        self.socket = socket.create_connection(endpoint.split(":"), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file, self.unsent = self.socket.makefile("rb"), bytearray(PREFACE)
        self.decoder, self.streams = hpack.Decoder(), itertools.count(1, 2)
        self.write(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, RECEIVE_WINDOW_BYTES))
        self.write(WINDOW_UPDATE, 0, 0, struct.pack(">I", RECEIVE_WINDOW_BYTES))

    def call(self, path, message):
        """The status code, its text, and the answer."""
        stream, body = next(self.streams), MESSAGE_HEAD.pack(0, len(message)) + message
        assert len(body) <= WINDOW_BYTES_DEFAULT
        self.write(HEADERS, END_HEADERS, stream, encode_headers(self.endpoint, path))
        while body:
            piece, body = body[:FRAME_BYTES_MAX], body[FRAME_BYTES_MAX:]
            self.write(DATA, 0 if body else END_STREAM, stream, piece)
        self.socket.sendall(self.unsent)
        self.unsent.clear()
        return self.read_answer(stream)

    def read_answer(self, wanted):
        body = b""
        while head := self.file.read(FRAME_HEAD.size):
            length, kind, flags, stream = FRAME_HEAD.unpack(head)
            payload = self.file.read(int.from_bytes(length, "big"))
            if kind == DATA and payload:
                body += payload
                self.write(WINDOW_UPDATE, 0, 0, struct.pack(">I", len(payload)))
            elif kind == HEADERS:
                fields = dict(self.decoder.decode(payload))
                if flags & END_STREAM:
                    return int(fields["grpc-status"]), urllib.parse.unquote(fields.get("grpc-message", "")), body[MESSAGE_HEAD.size:]
            elif kind == SETTINGS and not flags & ACK:
                self.write(SETTINGS, ACK, 0, b"")
            elif kind == GOAWAY or (kind, stream) == (RST_STREAM, wanted):
                break
        raise ConnectionError(f"{self.endpoint} ended the call without an answer")

    def write(self, kind, flags, stream, payload):
        self.unsent += FRAME_HEAD.pack(len(payload).to_bytes(3, "big"), kind, flags, stream) + payload

    def close(self):
        self.file.close()
        self.socket.close()
