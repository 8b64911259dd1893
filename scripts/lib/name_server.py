"""Resolves the host names of a network's machines (RFC 1035), at once, late or never."""

import socket
import struct
import threading
from pathlib import Path

import programs
from networks import Network

HEADER_BYTES = 12
# A question ends with its type and its class.
IPV4_QUESTION = struct.pack(">2H", 1, 1)
FOUND = 0x8580
NO_SUCH_NAME = 0x8583
# A record with this name refers to the name in the question.
ASKED_NAME = 0xC000 + HEADER_BYTES
TTL_SECONDS = 5


class NameServer:
    def __init__(self, network: Network, folder: Path) -> None:
        """Becomes the only name server of the caller's mount namespace, which must be a private one."""
        self.network = network
        # With a delay of None, no query gets a response.
        self.delay_seconds: float | None = 0
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((network.own_address, 53))
        for name, line in {"resolv.conf": f"nameserver {network.own_address}", "nsswitch.conf": "hosts: files dns"}.items():
            (folder / name).write_text(line + "\n")
            programs.output("mount", "--bind", folder / name, f"/etc/{name}")
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, asker = self.socket.recvfrom(512)
            if (delay := self.delay_seconds) is not None:
                threading.Timer(delay, self.socket.sendto, (self.respond(query), asker)).start()

    def respond(self, query: bytes) -> bytes:
        labels = []
        position = HEADER_BYTES
        while length := query[position]:
            labels.append(query[position + 1:position + 1 + length].decode())
            position += 1 + length
        question = query[HEADER_BYTES:position + 1 + len(IPV4_QUESTION)]
        machine = self.network.machines.get(".".join(labels))
        record = b""
        if machine and question.endswith(IPV4_QUESTION):
            record = struct.pack(">H4sIH4s", ASKED_NAME, IPV4_QUESTION, TTL_SECONDS, 4, socket.inet_aton(machine.address))
        header = query[:2] + struct.pack(">5H", FOUND if machine else NO_SUCH_NAME, 1, bool(record), 0, 0)
        return header + question + record
