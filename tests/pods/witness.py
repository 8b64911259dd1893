"""A client of the etcd API that writes or reads all the time, and knows what was acknowledged and how long it had to wait."""

import base64
import contextlib
import http.client
import itertools
import json
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from typing import Any

import programs

PORT = 2379
# A pod that is gone does not refuse a connection, so a client must give up by itself.
CONNECT_SECONDS_MAX = 0.5
ANSWER_SECONDS_MAX = 10
PAUSE_SECONDS = 0.2
PREFIX = "witness/"

# (what happened, the longest time without an answer), for the summary.
outages: list[tuple[str, float]] = []


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Witness:
    """Each request has a new connection, so that it takes the path that a new client would."""

    def __init__(self, address: str, name: str, tls: ssl.SSLContext, token: str = "") -> None:
        self.address, self.name, self.tls = address, name, tls
        self.headers = {"Authorization": token} if token else {}
        self.numbers = itertools.count()
        self.acknowledged: set[str] = set()

    def ask(self, method: str, **request: Any) -> Any:
        """None if it has failed."""
        try:
            with socket.create_connection((self.address, PORT), CONNECT_SECONDS_MAX) as plain:
                plain.settimeout(ANSWER_SECONDS_MAX)
                with contextlib.closing(http.client.HTTPConnection(self.name, PORT)) as connection:
                    connection.sock = self.tls.wrap_socket(plain, server_hostname=self.name)
                    connection.request("POST", f"/v3/{method}", json.dumps(request), self.headers)
                    answer = connection.getresponse()
                    return json.load(answer) if answer.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None

    def insist(self, method: str, **request: Any) -> Any:
        return programs.wait_until(f"{self.address} answers {method}", lambda: self.ask(method, **request))

    def write(self) -> bool:
        key = encode(f"{PREFIX}{next(self.numbers)}")
        if answer := self.ask("kv/put", key=key, value=key):
            self.acknowledged.add(key)
        return bool(answer)

    def read(self) -> bool:
        return bool(self.ask("kv/range", key=encode(PREFIX)))

    def check(self) -> None:
        """No acknowledged write is lost."""
        stored = self.insist("kv/range", key=encode(PREFIX), range_end=encode(PREFIX + "~")).get("kvs", [])
        assert self.acknowledged and not self.acknowledged - {each["key"] for each in stored if each["value"] == each["key"]}

    @contextlib.contextmanager
    def during(self, what: str, writes: bool = True) -> Iterator[None]:
        """The time is measured from an answer before the block to one after it."""
        request, stop, answered = self.write if writes else self.read, threading.Event(), []

        def repeat() -> None:
            while not stop.wait(PAUSE_SECONDS):
                if request():
                    answered.append(time.monotonic())

        thread = threading.Thread(target=repeat)
        thread.start()
        try:
            programs.wait_until(f"an answer before: {what}", lambda: answered)
            yield
            ended = time.monotonic()
            programs.wait_until(f"an answer after: {what}", lambda: answered[-1] > ended)
        finally:
            stop.set()
            thread.join()
        outages.append((what, max(later - earlier for earlier, later in itertools.pairwise(answered))))
        self.check()
