"""A gRPC client that keeps no answer in memory, and reads only when it is told to."""

import collections
import dataclasses
import socket
import struct

import h2.config
import h2.connection
import h2.events
import h2.settings
from checks import expect

from memory.node import HOST, WAIT_SECONDS_MAX

WINDOW_BYTES = 2**30
# h2 copies the rest of its input for each frame. With larger reads, this client would be too slow for its own deadline.
READ_BYTES = 2**16
MESSAGE_HEAD = struct.Struct(">BI")


def field(number: int, value: bytes) -> bytes:
    """A field of Protocol Buffers with bytes or a message."""
    encoded, length = bytearray([number << 3 | 2]), len(value)
    while length >= 0x80:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes(encoded) + bytes([length]) + value


@dataclasses.dataclass
class Answer:
    """What has arrived on a stream."""

    headers: dict[str, str] = dataclasses.field(default_factory=dict)
    messages: int = 0
    size: int = 0
    has_ended: bool = False
    # Of the current message.
    head: bytes = b""
    missing: int = 0

    def add(self, data: bytes) -> None:
        self.size += len(data)
        while data:
            if not self.missing:
                wanted = MESSAGE_HEAD.size - len(self.head)
                self.head, data = self.head + data[:wanted], data[wanted:]
                if len(self.head) < MESSAGE_HEAD.size:
                    return
                self.head, self.missing = b"", MESSAGE_HEAD.unpack(self.head)[1]
            self.missing, data = max(self.missing - len(data), 0), data[self.missing:]
            self.messages += not self.missing


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), WAIT_SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.answers: dict[int, Answer] = collections.defaultdict(Answer)
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="ascii"))
        self.h2.initiate_connection()
        codes = h2.settings.SettingCodes
        self.h2.update_settings({codes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self.h2.increment_flow_control_window(WINDOW_BYTES)

    def close(self) -> None:
        self.socket.close()

    def send(self, method: str, messages: list[bytes], is_unary: bool) -> Answer:
        stream = self.h2.get_next_available_stream_id()
        headers = {":method": "POST", ":scheme": "http", ":authority": HOST, ":path": f"/etcdserverpb.{method}",
                   "content-type": "application/grpc", "te": "trailers", "grpc-timeout": "60S"}
        self.h2.send_headers(stream, list(headers.items()))
        answer, body = self.answers[stream], memoryview(b"".join(MESSAGE_HEAD.pack(0, len(each)) + each for each in messages))
        while body and not answer.has_ended:
            if size := min(self.h2.local_flow_control_window(stream), self.h2.max_outbound_frame_size):
                piece, body = body[:size], body[size:]
                self.h2.send_data(stream, bytes(piece), end_stream=is_unary and not body)
            else:
                self.receive()
        return answer

    def call(self, method: str, message: bytes) -> Answer:
        answer = self.send(method, [message], is_unary=True)
        while not answer.has_ended:
            self.receive()
        return answer

    def receive(self) -> None:
        self.socket.sendall(self.h2.data_to_send())
        data = self.socket.recv(READ_BYTES)
        expect(data, "the node closed a gRPC connection")
        for event in self.h2.receive_data(data):
            if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                self.answers[event.stream_id].headers.update(event.headers)
            elif isinstance(event, h2.events.DataReceived):
                self.answers[event.stream_id].add(event.data)
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
                self.answers[event.stream_id].has_ended = True
