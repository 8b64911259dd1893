"""Sends HTTP requests to one port of a server."""

import contextlib
import json
import ssl
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

Headers = dict[str, str]
# The status of a request that got no complete response.
NO_ANSWER = 0


class Endpoint:
    def __init__(self, host: str, port: int, timeout: float, tls: ssl.SSLContext | None = None, headers: Headers | None = None) -> None:
        self.host, self.port, self.timeout, self.tls = host, port, timeout, tls
        self.headers = headers or {}

    def connect(self) -> HTTPConnection:
        if self.tls:
            return HTTPSConnection(self.host, self.port, timeout=self.timeout, context=self.tls)
        return HTTPConnection(self.host, self.port, timeout=self.timeout)

    def request(self, method: str, path: str, body: str | bytes | None = None, headers: Headers | None = None) -> tuple[int, bytes]:
        """Makes one attempt on a new connection, and returns the status and the body."""
        with contextlib.closing(self.connect()) as connection:
            return exchange(connection, method, path, body, self.headers | (headers or {}))

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Sends and returns JSON. Raises HTTPException unless the request succeeds."""
        status, answer = self.request(method, path, None if body is None else json.dumps(body))
        if not 200 <= status < 300:
            raise HTTPException(f"{method} {path}: {status} {answer[:500]!r}")
        return json.loads(answer)

    def is_ready(self) -> bool:
        return self.request("GET", "/readyz")[0] == 200


def exchange(connection: HTTPConnection, method: str, path: str, body: str | bytes | None, headers: Headers) -> tuple[int, bytes]:
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, HTTPException) as error:
        connection.close()
        return NO_ANSWER, repr(error).encode()
