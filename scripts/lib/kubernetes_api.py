"""A small client of the Kubernetes API."""

import contextlib
import http.client
import json
import ssl
import threading
from collections.abc import Iterator
from typing import Any

import checks
from endpoint import NO_ANSWER, Endpoint, exchange

Object = dict[str, Any]

# Longer than the API server's own limit for a request, which is 60 s.
ANSWER_SECONDS_MAX = 70
RETRY_SECONDS_MAX = 180


def is_transient(status: int) -> bool:
    return status in (NO_ANSWER, 429) or status >= 500


class Api:
    """Each thread keeps a connection of its own."""

    def __init__(self, host: str, port: int, token: str, tls: ssl.SSLContext) -> None:
        self.connect = Endpoint(host, port, ANSWER_SECONDS_MAX, tls).connect
        self.headers = {"Authorization": f"Bearer {token}"}
        self.local = threading.local()

    def send(self, method: str, path: str, body: Object | None = None) -> tuple[int, bytes]:
        """One attempt: the status and the body."""
        if not hasattr(self.local, "connection"):
            self.local.connection = self.connect()
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        text = None if body is None else json.dumps(body)
        return exchange(self.local.connection, method, path, text, self.headers | {"Content-Type": kind})

    def call(self, method: str, path: str, body: Object | None = None) -> bytes:
        """Repeats a request until it has taken effect. A failed attempt may have created or deleted the object already."""
        answers: list[tuple[int, bytes]] = []

        def attempt() -> bool:
            answers.append(self.send(method, path, body))
            return not is_transient(answers[-1][0])

        with contextlib.suppress(checks.Failed):
            checks.wait_until(path, RETRY_SECONDS_MAX, attempt)
        status, answer = answers[-1]
        if not (200 <= status < 300 or len(answers) > 1 and (method, status) in (("POST", 409), ("DELETE", 404))):
            raise checks.Failed(f"{method} {path}: status {status} after {len(answers)} attempts: {answer[:1000]!r}")
        return answer

    def get(self, path: str) -> Object:
        found: Object = json.loads(self.call("GET", path))
        return found

    def pages(self, path: str, limit: int) -> Iterator[Object]:
        token = ""
        while True:
            page = self.get(f"{path}?limit={limit}&continue={token}")
            yield page
            if not (token := page["metadata"].get("continue")):
                return

    def watch(self, path: str, version: str, seconds: int) -> Iterator[Object]:
        """The events after `version`, for this time or until the watch breaks off."""
        with contextlib.closing(self.connect()) as connection, contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", f"{path}?watch=true&resourceVersion={version}&timeoutSeconds={seconds}", headers=self.headers)
            answer = connection.getresponse()
            if answer.status != 200:
                yield {"type": "ERROR", "object": {"code": answer.status, "message": answer.read()}}
            yield from (json.loads(line) for line in answer if line.endswith(b"\n"))
