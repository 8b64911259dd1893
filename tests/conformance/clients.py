"""Gives each HTTP library the same two calls. The library encodes the URL itself, and keeps its default settings.

`send` makes one request. `lines` yields a watch as the library splits it into text, and ends when the stream does.
"""

import base64
import contextlib
import importlib
import io
import itertools
import json
import subprocess
import threading
from typing import NamedTuple
from urllib.parse import quote

import httpx
import requests
from deployment import SECONDS_MAX


class Response(NamedTuple):
    status: int
    etag: str
    body: bytes

    def ok(self):
        assert self.status == 200, self
        return json.loads(self.body)

    def error(self):
        return self.status, json.loads(self.body).get("code")


class Client:
    def __init__(self, url, headers):
        self.url = url
        self.headers = headers

    def __call__(self, method, route, name="", body=None, headers=None, **query):
        """`name` is the key or the name at the end of the path."""
        return self.send(method, route, name, body, query, self.headers | (headers or {}))

    def close(self):
        self.session.close()


class Requests(Client):
    def __init__(self, url, headers):
        super().__init__(url, headers)
        self.session = requests.Session()

    def send(self, method, route, name, body, query, headers):
        url = self.url + route + quote(name, safe="")
        response = self.session.request(method, url, params=query, data=body, headers=headers, timeout=SECONDS_MAX)
        return Response(response.status_code, response.headers.get("etag", ""), response.content)

    def lines(self, **query):
        with contextlib.suppress(requests.RequestException):
            with self.session.get(self.url + "/v1/watch", params=query, headers=self.headers, stream=True) as response:
                yield from response.iter_lines(decode_unicode=True) if response.ok else ()


class Httpx(Client):
    def __init__(self, url, headers):
        super().__init__(url, headers)
        self.session = httpx.Client(base_url=url)

    def send(self, method, route, name, body, query, headers):
        response = self.session.request(method, route + quote(name, safe=""), params=query, content=body, headers=headers)
        return Response(response.status_code, response.headers.get("etag", ""), response.content)

    def lines(self, **query):
        with contextlib.suppress(httpx.HTTPError), self.session.stream("GET", "/v1/watch", params=query, headers=self.headers) as response:
            yield from response.iter_lines()


class Generated(Client):
    """The package `generated` is what openapi-python-client has made of `document`."""

    def __init__(self, url, headers, document):
        super().__init__(url, {})
        self.client = importlib.import_module("generated").Client(url, headers=headers, timeout=SECONDS_MAX)
        self.session = self.client.get_httpx_client()
        self.paths = {path.partition("{")[0]: item for path, item in document["paths"].items() if "}/" not in path}

    def send(self, method, route, name, body, query, headers):
        operation = self.paths[route][method.lower()]
        module = "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in operation["operationId"])
        function = importlib.import_module(f"generated.api.default.{module}").sync_detailed
        arguments = query | {header.lower().replace("-", "_"): value for header, value in headers.items()}
        if body is not None:
            kind = function.__annotations__["body"]
            arguments["body"] = kind(io.BytesIO(body)) if method == "PUT" else kind.from_dict(json.loads(body))
        response = function(*[name] if name else [], client=self.client, **arguments)
        # The scenario sees what the generated code has parsed.
        match response.parsed:
            case None | str():
                parsed = (response.parsed or "").encode()
            case object(payload=payload):
                parsed = payload.read()
            case model:
                parsed = json.dumps(model.to_dict()).encode()
        return Response(response.status_code, response.headers.get("etag", ""), parsed)

    def lines(self, **query):
        """A generated call returns only a whole response, so it asks for one revision."""
        with contextlib.suppress(httpx.HTTPError, json.JSONDecodeError):
            yield from self("GET", "/v1/watch", until=query["since"] + 1, **query).body.decode().splitlines()


class Driven(Client):
    """A client in another language, which takes each request as one line: see drivers/fetch.js."""

    def send(self, method, route, name, body, query, headers):
        reply = self.exchange(encode(method, self.url + route, name, body, query, headers))
        assert reply.count(",") == 2, f"the client has failed: {reply}"
        status, etag, body = reply.split(",")
        return Response(int(status), etag, base64.b64decode(body))


def encode(method, url, name, body, query, headers):
    pairs = ["\0".join(map(str, itertools.chain(*fields.items()))).encode() for fields in (query, headers)]
    return ",".join(base64.b64encode(field).decode() for field in (method.encode(), url.encode(), name.encode(), body or b"", *pairs))


class Program(Driven):
    def __init__(self, url, headers, command):
        super().__init__(url, headers)
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        # These libraries have no timeout by default.
        self.limit = threading.Timer(15 * SECONDS_MAX, self.process.kill)
        self.limit.start()

    def exchange(self, line):
        print(line, file=self.process.stdin, flush=True)
        return self.process.stdout.readline()

    def lines(self, **query):
        line = self.exchange(encode("GET", self.url + "/v1/watch", "", None, query, self.headers))
        while line != "end\n":
            assert line, "the client has exited"
            yield base64.b64decode(line).decode()
            line = self.process.stdout.readline()

    def close(self):
        self.limit.cancel()
        self.process.kill()
        self.process.wait()


class Browser(Driven):
    """A page with the origin of the node. In place of `lines`, it has an EventSource, which reconnects by itself."""

    def __init__(self, url, headers, chromium, script):
        super().__init__(url, {})
        # An EventSource cannot send a token, so the browser adds it.
        self.session = chromium.new_page(ignore_https_errors=True, extra_http_headers=headers)
        self.session.goto(url + "/livez")
        self.session.add_script_tag(path=script)

    def exchange(self, line):
        return self.session.evaluate("line => exchange(line)", line)
