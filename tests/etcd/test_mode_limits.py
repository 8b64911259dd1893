"""In etcd's place, the flags for requests, tokens and the log hold, and operators get etcd's answers."""

import json
import random
import shutil
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from launcher import CLIENT, ETCD, PEER, b64, host

OWN = {"key": b64("app/a")}


def puts(count, value=""):
    return {"success": [{"request_put": {"key": b64(f"k{number}"), "value": b64(value)}} for number in range(count)]}


def sign_in(site, number=0, name="ada", password="horse"):
    return json.loads(site.request(number, "/v3/auth/authenticate", {"name": name, "password": password})[1])["token"]


def status_with(site, number, token):
    return site.request(number, "/v3/kv/range", OWN, Authorization=token)[0]


def test_lower_limits_hold(site):
    site.start_all([0], "--max-txn-ops=4", "--max-request-bytes=10000", f"--host-whitelist={host(0)}", "--max-learners=1")
    assert site.request(0, "/v3/kv/txn", puts(4, "x" * 2_400))[0] == 200
    assert "too many operations" in site.request(0, "/v3/kv/txn", puts(5))[1]
    assert "request is too large" in site.request(0, "/v3/kv/txn", puts(4, "x" * 2_500))[1]
    assert site.request(0, "/v3/kv/txn", puts(1), Host="localhost")[0] == 421
    site.ctl(0, f"member add m1 --learner --peer-urls={site.url(1, PEER)}")
    assert "too many learner members" in site.error(0, f"member add m2 --learner --peer-urls={site.url(2, PEER)}")
    site.start_all([3], "--enable-grpc-gateway=false")
    assert [site.request(3, "/v3/kv/txn", puts(1))[0], site.request(3, "/health")[0], site.ctl(3, "put a 1")] == [404, 200, "OK\n"]


def test_the_largest_requests_reach_a_member_without_the_flags_in_little_memory(site):
    site.variables["VAULTDB_MEMORY_BYTES_MAX"] = "256MiB"
    site.variables["VAULTDB_REQUEST_TIMEOUT_MS"] = "60s"
    site.start(0, site.cluster(0, 1), "--max-txn-ops=20000", "--max-request-bytes=33554432", "--auto-compaction-retention=10000")
    site.start_all([1], site.cluster(0, 1))
    site.wait_ready(0)
    assert all(text in site.log(0) for text in ["the limit is 10000", "the limits are 16777216 bytes", "the limit is 366 days"])
    keys = [{"key": b64(f"k{number}")} for number in range(10_000)]
    toggle = puts(10_000, "x" * 400) | {"compare": keys, "failure": [{"request_delete_range": key} for key in keys]}
    for count in (10_000, 0):
        assert site.request(0, "/v3/kv/txn", toggle)[0] == 200
        assert site.json(1, "get --prefix k --limit=1").get("count", 0) == count
    assert "too many operations" in site.request(0, "/v3/kv/txn", puts(10_001))[1]
    assert site.request(0, "/v3/kv/txn", puts(1, "x" * 2**24))[0] == 200


def test_one_address_may_have_both_schemes(site):
    site.use_tls()
    site.start_all([0], f"--listen-client-urls={site.url(0)},http://{host(0)}:{CLIENT},{site.url(0)}")
    assert [site.request(0, "/health", tls=tls)[0] for tls in (None, site.tls(), site.tls(""))] == [200, 200, 0]


def test_the_wildcard_address_includes_ipv6(site):
    with socket.create_server(("", 0)) as free:
        port = free.getsockname()[1]
    site.start_all([0], f"--listen-metrics-urls=http://0.0.0.0:{port}")
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        addresses = ["127.0.0.1", "::1"]
    except OSError:
        addresses = ["127.0.0.1"]
    for address in addresses:
        with socket.create_connection((address, port)) as connection:
            connection.sendall(b"GET /livez HTTP/1.0\r\n\r\n")
            assert b" 200 " in connection.recv(100)


@pytest.mark.parametrize("flag", ["--auth-token-ttl=3", "--auth-token=jwt,sign-method=RS256,ttl=3s"])
def test_a_token_ends_with_its_ttl(site, flag):
    site.start_all([0], flag)
    site.enable_auth()
    token = sign_in(site)
    # A request would extend it, so the test cannot poll.
    time.sleep(3.1)
    assert status_with(site, 0, token) == 401


def test_a_token_outlasts_a_restart_but_not_its_cluster_or_auth_disable(site):
    site.start_all([0, 1], site.cluster(0, 1))
    site.enable_auth()
    first = sign_in(site)
    site.ctl(0, "--user root:secret auth disable")
    site.ctl(0, "auth enable")
    token = sign_in(site)
    site.stop(1)
    site.start_all([1])
    assert [status_with(site, 1, each) for each in (first, token)] == [401, 200]
    site.ctl(0, "--user root:secret snapshot save saved.db")
    site.restore(2, "saved.db", site.cluster(2))
    site.stop(0, 1)
    site.start_all([0, 2], "--force-new-cluster")
    for number in (0, 2):
        assert [status_with(site, number, each) for each in (sign_in(site, number), token)] == [200, 401]


def test_of_an_attached_key_and_a_foreign_revocation_the_second_fails(site):
    site.start_all([0])
    site.enable_auth()
    root, ada = sign_in(site, 0, "root", "secret"), sign_in(site)
    with ThreadPoolExecutor(2) as pool:
        for lease in range(1, 50):
            site.request(0, "/v3/lease/grant", {"ID": lease, "TTL": 600}, Authorization=root)
            put = pool.submit(site.request, 0, "/v3/kv/put", {"key": b64("private"), "lease": lease}, Authorization=root)
            revocation = pool.submit(site.request, 0, "/v3/lease/revoke", {"ID": lease}, Authorization=ada)
            assert (put.result()[0], revocation.result()[0]) in [(200, 403), (404, 200)]


def test_the_log_lives_in_wal_dir_from_the_takeover_on_and_heals_there(site):
    def start(*numbers, folder="log", binary=""):
        for number in numbers:
            site.start(number, site.cluster(0, 1, 2), f"--wal-dir={folder}{number}", binary=binary)
        site.wait_ready(*numbers)

    start(0, 1, 2, binary=ETCD)
    site.ctl(0, "put a 1")
    site.stop(0, 1, 2)
    start(0, 1, 2)
    site.ctl(0, "put b 2")
    assert not [*site.home.glob("m?/member/vaultdb/wal/*.seg"), *site.home.glob("log?/*.wal")]
    for folder, change, keeps_id in [
        ("renamed", lambda: (site.home / "log0").rename(site.home / "renamed0"), True),
        ("new", lambda: None, True),
        ("new", lambda: shutil.rmtree(site.home / "new0"), False),
    ]:
        member = site.id_of(0, 1)
        site.running[0].kill()
        change()
        start(0, folder=folder)
        assert site.ctl(0, "get a c") == "a\n1\nb\n2\n" and (site.id_of(0, 0) == member) == keeps_id
        assert list(site.home.glob(f"{folder}0/vaultdb-*/*.seg"))


@pytest.mark.parametrize("restarts", [False, True])
def test_the_last_member_gives_a_snapshot_of_what_it_knows_to_be_committed(site, restarts):
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    site.enable_auth()
    root = "--user root:secret"
    ids = {member["name"]: member["ID"] for member in site.json(0, f"{root} member list")["members"]}
    site.running[2].kill()
    site.insist(0, f"{root} put a 1")
    assert "etcdserver: unhealthy cluster" in site.error(0, f"{root} member remove {ids['m1']:x}")
    site.ctl(0, f"{root} auth disable")
    site.ctl(0, "put a 2")
    # The log learns that a write is committed with the next one.
    assert site.ctl(0, "get a") == "a\n2\n"
    site.ctl(0, "put next 1")
    site.running[1].kill()
    if restarts:
        site.running[0].kill()
        site.start(0)
    site.ctl(0, "snapshot save last.db")
    site.restore(3, "last.db", site.cluster(3))
    site.start_all([3])
    assert site.ctl(3, "get a") == "a\n2\n"


def test_any_member_lists_the_alarms_of_all(site):
    site.start(0, site.cluster(0, 1, 2), f"--quota-backend-bytes={2**22}")
    site.start_all([1, 2], site.cluster(0, 1, 2))
    values = random.Random(1)

    def is_listed():
        site.request(1, "/v3/kv/put", {"key": b64(str(values.random())), "value": b64(values.randbytes(2**18).hex())})
        return site.ctl(2, "alarm list").split() == [f"memberID:{int(site.id_of(0, 1), 16)}", "alarm:NOSPACE"]

    site.wait_until("the alarm of m0", is_listed)
    status = json.loads(site.request(0, "/v3/maintenance/status", {})[1])
    assert (status["dbSizeQuota"], status["storageVersion"], status["downgradeInfo"]) == (str(2**22), "3.5.0", {})
    hashed = json.loads(site.request(1, "/v3/maintenance/hashkv", {})[1])
    assert hashed["hash_revision"] == hashed["header"]["revision"]
