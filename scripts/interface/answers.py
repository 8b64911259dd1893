"""Sends one request to a node, over HTTP or gRPC, and describes the answer."""

import http.client
import json
import re
import ssl
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from facts import TOP, Fact, of_json, words

TIMEOUT_SECONDS = 30
TRANSPORT_HEADERS = ("connection", "content-length", "date", "transfer-encoding")
# Of the other headers, only the name is recorded.
HEADERS_WITH_VALUE = ("allow", "cache-control", "content-type", "vault-consistency", "x-content-type-options")
GRPC_HEAD_BYTES = 5


@dataclass
class Answer:
    facts: set[Fact]
    # What a step can save for later ones.
    value: Any = None
    # What a command wrote to stderr. It is no fact, but it explains a failure.
    stderr: str = ""


@dataclass
class Request:
    address: str
    method: str
    target: str
    headers: dict[str, str]
    body: bytes | None
    authority: Path | None


def over_http(request: Request, messages: int | None) -> Answer:
    """`messages`: how many to read of a stream that does not end."""
    connection = http.client.HTTPConnection(request.address, timeout=TIMEOUT_SECONDS)
    if request.authority:
        context = ssl.create_default_context(cafile=request.authority)
        connection = http.client.HTTPSConnection(request.address, timeout=TIMEOUT_SECONDS, context=context)
    try:
        connection.request(request.method, request.target, request.body, request.headers)
        response = connection.getresponse()
        answer = _of_body(response, request.target, messages)
        answer.facts |= words(str(response.status), *_of_headers(response))
        return answer
    finally:
        connection.close()


def _of_headers(response: http.client.HTTPResponse) -> Iterator[str]:
    for name, value in response.getheaders():
        name = name.lower()
        if name in HEADERS_WITH_VALUE:
            yield from (f"{name}={item.strip()}" for item in value.partition(";")[0].split(","))
        elif name not in TRANSPORT_HEADERS:
            yield name


def _of_body(response: http.client.HTTPResponse, target: str, messages: int | None) -> Answer:
    media = response.getheader("content-type", "")
    if media.startswith("text/event-stream"):
        return Answer(set(_of_events(response, messages)))
    body = b"".join(response.readline() for _ in range(messages)) if messages else response.read()
    if not body:
        return Answer(words("empty"))
    if target == "/openapi.json":
        return Answer(words(*(f"{name}:any" for name in json.loads(body))), json.loads(body))
    if "json" in media:
        return of_json_lines(body.decode())
    if body.startswith(b"# HELP"):
        return Answer(set(_of_metrics(body.decode())))
    return Answer(words("body"))


def of_json_lines(text: str) -> Answer:
    """One document, or one on each line."""
    try:
        documents = [json.loads(text)]
    except json.JSONDecodeError:
        documents = [json.loads(line) for line in text.splitlines()]
    return Answer({fact for document in documents for fact in of_json(document)}, documents[0])


def _of_events(response: http.client.HTTPResponse, count: int | None) -> Iterator[Fact]:
    event = "message"
    while count != 0 and (line := response.readline().decode()):
        field, _, value = line.rstrip("\n").partition(": ")
        if field == "event":
            event = value
        elif field == "id":
            yield TOP, "event-id"
        elif field == "data":
            yield from of_json(json.loads(value), f"event:{event}")
            count = count and count - 1


def _of_metrics(text: str) -> Iterator[Fact]:
    """The names by their type, and each label as `name{label}`."""
    kind = ""
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            yield kind, name
        elif line and not line.startswith("#"):
            yield from ((kind, f"{name}{{{label}}}") for label in re.findall(r'[{,](\w+)="', line))


def over_grpc(request: Request, is_endless: bool, scratch: Path) -> Answer:
    """The status, and the number and wire type of each field of the first message. The standard library has no HTTP/2."""
    message, head = request.body or b"", scratch / "grpc-head"
    (scratch / "grpc-request").write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
    command = ["curl", "-qsN", "--noproxy", "*", "--http2-prior-knowledge", "--max-time", str(TIMEOUT_SECONDS), "-D", str(head)]
    command += ["-H", "content-type: application/grpc", "-H", "te: trailers", "--data-binary", f"@{scratch}/grpc-request"]
    with subprocess.Popen([*command, f"http://{request.address}{request.target}"], stdout=subprocess.PIPE) as curl:
        assert curl.stdout
        first = curl.stdout.read(int.from_bytes(curl.stdout.read(GRPC_HEAD_BYTES)[1:], "big"))
        if is_endless:
            curl.kill()
        curl.stdout.read()
    statuses = [] if is_endless else re.findall(r"^grpc-status: (\d+)", head.read_text(), re.MULTILINE)
    return Answer(words(*(f"grpc-status={status}" for status in statuses), *_of_protobuf(iter(first))))


def protobuf(fields: list[str]) -> bytes:
    """`1=text` is a field of bytes, `2:7` a number. `1.2=text` is the only field of the message in field 1."""
    message = b""
    for field in fields:
        number, separator, rest = re.split(r"([=:.])", field, maxsplit=1)
        if separator == ":":
            message += _varint(int(number) << 3) + _varint(int(rest))
        else:
            content = rest.encode() if separator == "=" else protobuf([rest])
            message += _varint(int(number) << 3 | 2) + _varint(len(content)) + content
    return message


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _of_protobuf(message: Iterator[int]) -> Iterator[str]:
    """The etcd API has only numbers and fields with a length."""

    def varint(byte: int) -> int:
        return byte if byte < 0x80 else byte & 0x7F | varint(next(message)) << 7

    for byte in message:
        tag, value = varint(byte), varint(next(message))
        has_length = tag & 7 == 2
        for _ in range(value if has_length else 0):
            next(message)
        yield f"{tag >> 3}:{'bytes' if has_length else 'number'}"
