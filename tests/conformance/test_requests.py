"""What an application does on a healthy cluster. No request is repeated, so each must succeed at once."""

import json
import os
import re
import ssl

import checks
import pages
import pytest
from conftest import LIBRARIES
from deployment import DOCS, PORTS, SECONDS_MAX, run

KV = "/v1/kv/"
ODD_NAMES = ["a b", "a+b", "a b+c", "100%", "%2F", "?x=1&y#z", "a//b/", "a/../b", "Zürich/東京/🙂", "\"'<>\\;|[]{}", "tab\tand\nline"]
VALUE_BYTES_MAX = 3 << 19


@pytest.mark.parametrize("route", PORTS)
@pytest.mark.parametrize("library", LIBRARIES)
def test_the_scenario(connect, library, route):
    send = connect(library, route)
    for step in (odd_keys, odd_values, conditions, listings, folders, locks, errors):
        step(send, f"{library} via {route}/{step.__name__}/")


def keys_of(send, route, **query):
    page = send("GET", route, limit=2, **query).ok()
    items = page["items"]
    while page["next"]:
        page = send("GET", route, limit=2, cursor=page["next"], **query).ok()
        items += page["items"]
    return [item["key"] for item in items]


def odd_keys(send, prefix):
    keys = [prefix + name for name in ODD_NAMES] + [prefix.ljust(4096, "%")]
    for key in keys:
        send("PUT", KV, key, key.encode()).ok()
    assert keys_of(send, "/v1/kv", prefix=prefix, keys_only=True) == sorted(keys)
    for key in keys:
        assert send("GET", KV, key).body == key.encode()
        assert send("GET", "/v1/history", key=key).ok()["versions"][0]["state"]["value"] == key


def odd_values(send, key):
    for value in (b"", b"a=1&b=+%20", bytes(range(256)), os.urandom(VALUE_BYTES_MAX)):
        send("PUT", KV, key, value).ok()
        assert send("GET", KV, key).body == value
    assert send("DELETE", KV, key).ok()["deleted"]
    assert send("POST", "/v1/incr/", key).ok()["value"] == 1


def conditions(send, key):
    send("PUT", KV, key, b"1" * 1000, {"If-None-Match": "*"}).ok()
    etag = send("GET", KV, key).etag
    assert send("GET", KV, key, headers={"If-None-Match": etag}).status == 304
    once = {"If-Match": etag, "Idempotency-Key": os.urandom(8).hex()}
    assert send("PUT", KV, key, b"2", once).ok() == send("PUT", KV, key, b"2", once).ok()
    assert send("PUT", KV, key, b"3", {"If-Match": etag}).error() == (412, "precondition_failed")
    assert send("GET", KV, key, changed_since=etag).body == b"2"
    transaction = {"if": [{"key": key, "value": "2"}], "then": [{"delete": {"key": key}}]}
    assert send("POST", "/v1/txn", body=json.dumps(transaction).encode()).ok()["results"] == [{"deleted": 1}]


def listings(send, prefix):
    values = ["New York", "Zürich", "c++", "New York", "in New York"]
    keys = [f"{prefix}{number}" for number in range(len(values))]
    send("POST", "/key", body=json.dumps(dict(zip(keys, values, strict=True))).encode()).ok()
    for text in values[:3]:
        expected = [key for key, value in zip(keys, values, strict=True) if text in value]
        assert keys_of(send, "/v1/search", text=text, prefix=prefix) == expected
    cursor = send("GET", "/v1/kv", prefix=prefix, limit=1).ok()["next"]
    assert send("DELETE", "/v1/kv", prefix=prefix).ok()["deleted"] == len(keys)
    assert [item["value"] for item in send("GET", "/v1/kv", cursor=cursor).ok()["items"]] == values[1:]


def folders(send, prefix):
    for name in ("team a/x", "team+a/x"):
        send("PUT", KV, prefix + name, b"").ok()
    send("POST", "/v1/move", prefix=prefix + "team a/", to=prefix + "team b/").ok()
    assert keys_of(send, "/v1/kv", prefix=prefix, separator="/") == [prefix + "team b/", prefix + "team+a/"]
    send("DELETE", "/v1/kv", prefix=prefix + "team+a/").ok()
    assert keys_of(send, "/v1/kv", prefix=prefix) == [prefix + "team b/x"]


def locks(send, prefix):
    name, order = prefix + "job", b'{"ttl": "10m"}'
    first = send("POST", "/v1/locks/", name, order).ok()
    assert send("POST", "/v1/locks/", name, order, timeout="100ms").error() == (409, "locked")
    send("DELETE", "/v1/leases/", first["lease"]).ok()
    second = send("POST", "/v1/locks/", name, order).ok()
    assert second["fence"] > first["fence"]
    assert send("DELETE", "/v1/locks/", name, lease=second["lease"]).ok()["released"]


def errors(send, key):
    assert send("PUT", KV, key, bytes(VALUE_BYTES_MAX + 1)).error() == (413, "value_too_large")
    assert send("PUT", KV, key, b"1", ttl="soon").error() == (400, "invalid_parameter")
    assert send("GET", KV, key).error() == (404, "key_not_found")


@pytest.mark.parametrize("route", PORTS)
def test_a_waiter_that_has_left_loses_its_place(deployment, route):
    node, path = deployment.endpoint(), f"/v1/locks/left-{route}"
    node.call("POST", path, {"ttl": "1h"})
    waiter = deployment.endpoint(PORTS[route]).connect()
    waiter.request("POST", f"{path}?timeout=60s", '{"ttl": "1h"}', deployment.headers)
    checks.wait_until("the request waits", SECONDS_MAX, lambda: node.call("GET", path)["waiting"] == 1)
    waiter.close()
    # At its timeout, the request would leave anyway.
    checks.wait_until("nobody waits", 40, lambda: node.call("GET", path)["waiting"] == 0)


@pytest.mark.long
def test_java_sends_20000_requests_without_a_failure(connect):
    send = connect("java", "direct")
    for count in range(1, 10_001):
        assert send("POST", "/v1/incr/", "java").ok()["value"] == count
        assert send("GET", KV, "java").ok() == count


@pytest.mark.parametrize("deployment", ["tls"], indirect=True)
def test_a_strict_client_with_only_tls_1_2_is_served(deployment):
    node = deployment.endpoint()
    node.tls.maximum_version = ssl.TLSVersion.TLSv1_2
    # This is the default from Python 3.13 on.
    node.tls.verify_flags |= ssl.VERIFY_X509_STRICT
    assert node.request("GET", "/readyz") == (200, b"ok\n")


@pytest.mark.usefixtures("libraries")
@pytest.mark.parametrize("deployment", ["plain"], indirect=True)
@pytest.mark.parametrize(("language", "command"), [("js", "node example.mjs"), ("java", "java Example.java"), ("go", "go run example.go")])
def test_the_examples_of_the_manual_print_what_they_show(deployment, tmp_path, language, command):
    source = pages.code((DOCS / "develop/languages.md").read_text(), language, {"http://localhost:11000": deployment.url("direct")})
    (tmp_path / command.split()[-1]).write_text(source)
    shown = re.findall(r"// => (.*)", source)
    assert shown and run(*command.split(), cwd=tmp_path).splitlines() == shown
