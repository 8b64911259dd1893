"""The JSON gateway gives the same answers as that of etcd for leases, locks, elections and maintenance."""

import base64
import contextlib
import http.client
import json
import re
import select

import checks
import pytest

import servers

MASKS = [
    (r'("(cluster_id|member_id|raft_term|hash)": "?)\d+', r"\1N"),
    (r'"TTL": "3[0-6]\d\d", (?="grantedTTL")', '"TTL": "N", '),
    # The difference "Campaign" in docs/etcd/compatibility.md.
    (r'"revision": "\d+"(?=}, "leader")', '"revision": "N"'),
]
GRANTS = [("lease/grant", {"ID": lease, "TTL": 3600}) for lease in (77, 78)]
EVERYTHING = ("kv/range", {"key": b"\0", "range_end": b"\0"})
FIRST, SECOND = {"name": b"x", "lease": 77, "value": b"first"}, {"name": b"x", "lease": 78, "value": b"second"}
LEADER = {"leader": {"name": b"x", "key": b"x/4d", "rev": 2, "lease": 77}}
SCRIPTS = {
    "leases": [
        GRANTS[0], GRANTS[0], ("lease/grant", {"TTL": "9000000001"}), ("kv/put", {"key": b"a", "lease": "77"}),
        ("lease/keepalive", {"ID": 77}), ("lease/timetolive", {"ID": 77}), ("kv/lease/timetolive", {"ID": 77, "keys": True}),
        ("lease/leases", {}), EVERYTHING, ("lease/revoke", {"ID": 77}), EVERYTHING, ("kv/lease/leases", {}),
        ("lease/keepalive", {"ID": 77}), ("lease/timetolive", {"ID": 77}), ("kv/lease/revoke", {"ID": 77}),
        ("kv/put", {"key": b"a", "lease": 77}),
    ],
    "locks": [
        ("lock/lock", FIRST), *GRANTS, ("lock/lock", FIRST), EVERYTHING,
        ("lock/unlock", {"key": b"x/4d"}), ("lock/unlock", {"key": b"x/4d"}), ("lock/lock", SECOND), EVERYTHING,
    ],
    "elections": [
        ("election/leader", FIRST), ("election/campaign", FIRST), *GRANTS, ("election/campaign", FIRST), ("election/leader", FIRST),
        ("election/proclaim", LEADER | {"value": b"new"}), EVERYTHING, ("election/campaign", FIRST), EVERYTHING,
        ("election/proclaim", {}), ("election/resign", {}), ("election/resign", {"leader": LEADER["leader"] | {"rev": 3}}),
        ("election/resign", LEADER), ("election/resign", LEADER), ("election/proclaim", LEADER), ("election/leader", FIRST),
    ],
    "maintenance": [
        ("kv/put", {"key": b"a"}), ("maintenance/defragment", {}), ("maintenance/hash", {}),
        ("maintenance/alarm", {"action": "DEACTIVATE", "alarm": "NOSPACE"}),
        ("maintenance/transfer-leadership", {"targetID": 77}), ("cluster/member/remove", {"ID": 77}),
    ],
}


def send(cluster, path, fields):
    connection = http.client.HTTPConnection(cluster.etcd_endpoint(0), timeout=servers.WAIT_SECONDS_MAX)
    connection.request("POST", f"/v3/{path}", json.dumps(fields, default=lambda raw: base64.b64encode(raw).decode()))
    return contextlib.closing(connection)


def next_message(response):
    fields = json.loads(response.readline())
    # The difference "Errors in JSON" in docs/etcd/compatibility.md.
    if "message" in fields and fields.get("error") == fields["message"]:
        del fields["error"]
    text = json.dumps(fields, sort_keys=True)
    for pattern, replacement in MASKS:
        text = re.sub(pattern, replacement, text)
    return f"{response.status} {text}"


def call(cluster, path, fields):
    with send(cluster, path, fields) as connection:
        return f"{path} {fields}: {next_message(connection.getresponse())}"


def wait_for_keys(cluster, count):
    checks.wait_until(f"{count} keys", servers.WAIT_SECONDS_MAX, lambda: f'"count": "{count}"' in call(cluster, *EVERYTHING))


def assert_equal(answers, etcd, vaultdb):
    pairs = zip(answers(etcd), answers(vaultdb), strict=True)
    different = [f"etcd:    {theirs}\nVaultDB: {ours}" for theirs, ours in pairs if theirs != ours]
    assert not different, "\n".join(different)


@pytest.mark.parametrize("script", SCRIPTS)
def test_answers_are_equal(script, etcd, vaultdb):
    assert_equal(lambda cluster: [call(cluster, *step) for step in SCRIPTS[script]], etcd, vaultdb)


def test_a_repeated_lock_differs_only_by_one_write_of_its_key(etcd, vaultdb):
    def answers(cluster):
        return [call(cluster, *step) for step in [*GRANTS, ("lock/lock", FIRST), ("lock/lock", FIRST), EVERYTHING]]

    expected = answers(etcd)
    expected[-2:] = [
        answer.replace('"revision": "2"', '"revision": "3"')
        .replace('"mod_revision": "2"', '"mod_revision": "3"')
        .replace('"version": "1"', '"version": "2"')
        for answer in expected[-2:]
    ]
    assert answers(vaultdb) == expected


def test_short_ttl_is_raised(vaultdb):
    # The minimum of etcd depends on its election timeout. This is the default one.
    with servers.etcd(ETCD_ELECTION_TIMEOUT="1000") as etcd:
        assert_equal(lambda cluster: [call(cluster, "lease/grant", {"ID": 10 + ttl, "TTL": ttl}) for ttl in range(-1, 4)], etcd, vaultdb)


@pytest.mark.parametrize("path", ["lock/lock", "election/campaign"])
def test_second_waits_until_the_lease_of_the_first_ends(path, etcd, vaultdb):
    def answers(cluster):
        yield from (call(cluster, *step) for step in [*GRANTS, (path, FIRST)])
        with send(cluster, path, SECOND) as waiting:
            wait_for_keys(cluster, 2)
            assert not select.select([waiting.sock], [], [], 0)[0]
            yield call(cluster, "lease/revoke", {"ID": 77})
            yield next_message(waiting.getresponse())

    assert_equal(answers, etcd, vaultdb)


@pytest.mark.parametrize("path", ["lock/lock", "election/campaign"])
def test_client_that_disconnects_leaves_the_queue(path, vaultdb):
    for step in [*GRANTS, (path, FIRST)]:
        call(vaultdb, *step)
    with send(vaultdb, path, SECOND):
        wait_for_keys(vaultdb, 2)
    wait_for_keys(vaultdb, 1)
    assert '"lease": "77"' in call(vaultdb, *EVERYTHING)


def test_observer_sees_each_value_and_leader(etcd, vaultdb):
    changes = [[], [("election/proclaim", LEADER | {"value": b"new"})], [("election/resign", LEADER), ("election/campaign", SECOND)]]

    def answers(cluster):
        yield from (call(cluster, *step) for step in [*GRANTS, ("election/campaign", FIRST)])
        with send(cluster, "election/observe", {"name": b"x"}) as observer:
            stream = observer.getresponse()
            for steps in changes:
                yield from (call(cluster, *step) for step in steps)
                # In etcd, the header depends on whether a read or a watch has found the change.
                yield next_message(stream).partition('"kv"')[2]

    assert_equal(answers, etcd, vaultdb)


@pytest.mark.parametrize(("path", "encoding"), [("kv/range", "utf-8-sig"), ("kv/txn", "utf-16"), ("lease/keepalive", "utf-8-sig")])
def test_a_body_may_have_a_byte_order_mark(vaultdb, path, encoding):
    body = json.dumps({"kv/range": {"key": "YQ=="}, "kv/txn": {"compare": []}, "lease/keepalive": {"ID": 7}}[path]) + "\r\n"
    with contextlib.closing(http.client.HTTPConnection(vaultdb.etcd_endpoint(0), timeout=servers.WAIT_SECONDS_MAX)) as connection:
        connection.request("POST", f"/v3/{path}", body.encode(encoding))
        answer = json.load(connection.getresponse())
    assert "header" in answer.get("result", answer), answer


def test_null_and_whole_numbers_with_a_fraction_are_taken(vaultdb):
    assert '"ID": "77"' in call(vaultdb, "lease/grant", {"ID": 77.0, "TTL": 3600.0})
    call(vaultdb, "kv/put", {"key": b"a", "value": None, "lease": 77})
    read = {"request_range": {"key": b"a", "range_end": None, "sort_order": None, "limit": 1e3}}
    assert '"lease": "77"' in call(vaultdb, "kv/txn", {"compare": None, "success": [read]})
    assert ": 400 " in call(vaultdb, "lease/grant", {"TTL": 60.5})


@pytest.mark.parametrize(("memory", "has_one_message"), [("2GiB", True), ("256MiB", False)])
def test_each_message_of_a_watch_is_one_chunk(memory, has_one_message):
    keys = [b"%04d" % number + b"k" * 3_000 for number in range(3_000)]
    with servers.vaultdb(VAULTDB_MEMORY_BYTES_MAX=memory) as vaultdb:
        for first in range(0, len(keys), 100):
            call(vaultdb, "kv/txn", {"success": [{"request_put": {"key": key}} for key in keys[first : first + 100]]})
        with send(vaultdb, "watch", {"create_request": EVERYTHING[1]}) as connection:
            response = connection.getresponse()

            def next_chunk():
                return json.loads(response.fp.read(int(response.fp.readline(), 16) + 2))["result"]

            assert next_chunk()["created"]
            call(vaultdb, "kv/deleterange", EVERYTHING[1])
            messages = [next_chunk()]
            while messages[-1].get("fragment"):
                messages.append(next_chunk())
    assert [base64.b64decode(event["kv"]["key"]) for message in messages for event in message["events"]] == keys
    assert (len(messages) == 1) == has_one_message


def test_a_physical_compaction_is_not_timed_and_its_messages_are_counted(vaultdb):
    for revision, is_physical in [(2, False), (3, True)]:
        call(vaultdb, "kv/put", {"key": b"a"})
        call(vaultdb, "kv/compaction", {"revision": revision, "physical": is_physical})
    with contextlib.closing(http.client.HTTPConnection(vaultdb.etcd_endpoint(0), timeout=servers.WAIT_SECONDS_MAX)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    counts = dict(re.findall(r'^grpc_server_(\w+)\{grpc_method="Compact",[^}]*"unary"\} (\d+)$', page, re.MULTILINE))
    assert [counts[name] for name in ("handling_seconds_count", "msg_received_total", "msg_sent_total")] == ["1", "2", "2"]
