"""`vaultdb follow` copies a real etcd and goes on with its changes, or says why it cannot."""

import concurrent.futures
import contextlib
import json
import pathlib
import shutil
import signal
import threading

import certified
import grpc
import pytest
from aetcd import rpc

import following
import servers
from following import assert_equal, call, follow, put, read

MIB = 1024 * 1024
KEY_BYTES_MAX = 4096
VALUE_BYTES_MAX = 3 * MIB // 2
PASSWORD = "a password of the source"
PROMOTE = ("promote", "--writer-period", "0s")


@pytest.fixture
def standby(etcd, vaultdb):
    """Has copied the keys a, b and c at revision 4."""
    for key in (b"a", b"b", b"c"):
        put(etcd, key, b"1")
    assert f"following {servers.url(etcd)} at revision 4" in follow(vaultdb, "start", "--from", servers.url(etcd))
    return vaultdb


def etcdctl(cluster, *arguments):
    return servers.output(servers.ETCDCTL, "--endpoints", servers.url(cluster), *arguments)


def grant(cluster, lease, seconds):
    call(cluster, "LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=seconds))


def keep_alive(cluster, lease):
    with servers.connect(cluster) as channel:
        next(rpc.LeaseStub(channel).LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=lease)]), timeout=servers.WAIT_SECONDS_MAX))


def delete(cluster, key, **fields):
    return call(cluster, "DeleteRange", rpc.DeleteRangeRequest(key=key, **fields)).header.revision


def failure(action, *arguments):
    with pytest.raises(grpc.RpcError) as raised:
        action(*arguments)
    return raised.value.code(), raised.value.details()


def test_copy_has_every_key_with_its_revisions_and_lease(etcd, vaultdb):
    grant(etcd, -7, 600)
    for start in range(0, 3000, 100):
        keys = [b"%c/%d" % (number % 256, number) for number in range(start, start + 100)]
        puts = [{"request_put": {"key": key, "value": key}} for key in keys]
        call(etcd, "Txn", rpc.TxnRequest(success=puts))
    # After many small values, one answer has all of these.
    for number in range(6):
        put(etcd, b"large/%d" % number, bytes([number]) * MIB)
    for key in (b"\0", b"\xff\xff", b"\0"):
        revision = put(etcd, key, lease=-7)
    follow(vaultdb, "start", "--from", servers.url(etcd))
    assert_equal(etcd, vaultdb)
    lease = call(vaultdb, "LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=-7, keys=True))
    assert (lease.TTL, lease.grantedTTL, lease.keys) == (600, 600, [b"\0", b"\xff\xff"])
    assert "compacted" in failure(call, vaultdb, "Range", rpc.RangeRequest(key=b"a", revision=revision - 1))[1]


def test_writes_are_refused_with_the_address_of_the_source(etcd, standby):
    grant(etcd, 7, 600)
    put(etcd, b"a", lease=7)
    assert_equal(etcd, standby)
    for name, request in [
        ("Put", rpc.PutRequest(key=b"a")), ("DeleteRange", rpc.DeleteRangeRequest(key=b"a")),
        ("Txn", rpc.TxnRequest(success=[{"request_put": {"key": b"a"}}])), ("Compact", rpc.CompactionRequest(revision=5)),
        ("LeaseGrant", rpc.LeaseGrantRequest(TTL=60)), ("LeaseRevoke", rpc.LeaseRevokeRequest(ID=7)),
    ]:
        code, text = failure(call, standby, name, request)
        assert code == grpc.StatusCode.FAILED_PRECONDITION and servers.url(etcd) in text, name
    # It would not renew the lease at the source.
    assert failure(keep_alive, standby, 7)[0] == grpc.StatusCode.FAILED_PRECONDITION
    assert call(standby, "Txn", rpc.TxnRequest(success=[{"request_range": {"key": b"a"}}])).succeeded
    assert_equal(etcd, standby)


def test_only_linearizable_reads_need_the_source(etcd, standby):
    expected = read(etcd)
    etcd.kill(0)
    code, text = failure(call, standby, "Range", rpc.RangeRequest(key=b"a"))
    assert code == grpc.StatusCode.UNAVAILABLE and "serializable" in text
    assert read(standby, serializable=True) == expected
    for path in ("/health", "/livez", "/readyz"):
        servers.output("curl", "--fail", "--noproxy", "*", servers.url(standby) + path)
    for command in ("member list", "endpoint status", "endpoint hashkv"):
        etcdctl(standby, *command.split())
    following.restart(etcd)
    put(etcd, b"d")
    assert_equal(etcd, standby)


def test_compaction_past_the_position_causes_a_new_copy(etcd, standby):
    standby.kill(0)
    grant(etcd, 7, 600)
    put(etcd, b"a", b"2", lease=7)
    put(etcd, b"d")
    # etcd before 3.5.18 loses a delete at the revision of the compaction.
    compacted = delete(etcd, b"b")
    call(etcd, "Compact", rpc.CompactionRequest(revision=compacted, physical=True))
    following.restart(standby)
    assert_equal(etcd, standby)
    assert following.events(standby, 5, compacted) == [], "watchers learn that they have missed events"
    last = put(etcd, b"e")
    assert following.events(standby, last, last) == following.events(etcd, last, last)
    assert "compared 4 keys, renewed 1 lease" in follow(standby, *PROMOTE)


def test_a_delete_at_the_compaction_revision_is_not_lost(etcd, standby):
    standby.kill(0)
    call(etcd, "Compact", rpc.CompactionRequest(revision=delete(etcd, b"b"), physical=True))
    following.restart(standby)
    assert_equal(etcd, standby)


def test_a_revision_that_changes_a_key_twice_is_followed(etcd, standby):
    operations = [{"request_put": {"key": b"b", "value": b"2"}}, {"request_delete_range": {"key": b"b", "range_end": b"\0"}}]
    for order in (operations, operations[::-1]):
        call(etcd, "Txn", rpc.TxnRequest(success=order))
        assert_equal(etcd, standby)


@pytest.mark.mostly_waits
@pytest.mark.parametrize("outage", ["frozen", "without a leader"])
def test_a_member_that_falls_silent_is_left(outage, vaultdb):
    with servers.three_etcds() as etcd:
        following.patiently(put, etcd, b"a")
        follow(vaultdb, "start", "--from", following.urls(etcd))
        if outage == "frozen":
            etcd.nodes[0].send_signal(signal.SIGSTOP)
        else:
            for node in (1, 2):
                etcd.kill(node)
            following.wait_for(vaultdb, "the standby notices", lambda status: status["problem"])
            etcd.nodes[0].send_signal(signal.SIGSTOP)
            for node in (1, 2):
                etcd.restart(node)
        revision = following.patiently(call, etcd, "Put", rpc.PutRequest(key=b"b"), 1).header.revision
        following.wait_for_revision(vaultdb, revision)


@contextlib.contextmanager
def repeating(action, *arguments):
    stopped = threading.Event()

    def repeat():
        while not stopped.wait(0.02):
            action(*arguments)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        job = pool.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
    job.result()


@pytest.mark.mostly_waits
def test_promotion_waits_for_the_writers_and_then_leases_expire(etcd, standby):
    with repeating(put, etcd, b"busy"):
        assert "writ" in follow(standby, "promote", code=1)
    # Watches show neither a lease without keys nor its end.
    grant(etcd, 7, 600)
    grant(etcd, 8, 600)
    put(etcd, b"a", lease=8)
    assert_equal(etcd, standby)
    put(etcd, b"a")
    call(etcd, "LeaseRevoke", rpc.LeaseRevokeRequest(ID=8))
    grant(etcd, 9, 5)
    put(etcd, b"short", lease=9)
    with repeating(keep_alive, etcd, 9):
        expected = read(etcd)
        assert "compared 5 keys, renewed 2 leases" in follow(standby, *PROMOTE)
    revision = expected.header.revision
    assert read(standby, revision=revision).kvs == expected.kvs
    [expiry] = following.events(standby, revision + 1, revision + 1)
    assert (expiry.type, expiry.kv.key) == (expiry.DELETE, b"short")
    assert [lease.ID for lease in call(standby, "LeaseLeases", rpc.LeaseLeasesRequest()).leases] == [7]
    assert put(standby, b"d", lease=7) == revision + 2


@pytest.mark.parametrize(("token", "later_writes", "bump"), [
    ("etcd-cluster", 0, 0), ("etcd-cluster", 2, 0), ("etcd-cluster", 5, 0), ("another", 2, 0),
    ("etcd-cluster", 0, 1_000_000_000), ("etcd-cluster", 2, 100),
])
def test_a_source_that_was_restored_halts_following(etcd, standby, tmp_path, token, later_writes, bump):
    """With the same token, it has the same cluster id. Its revision is then below, at or above that of the standby."""
    etcdctl(etcd, "snapshot", "save", str(tmp_path / "etcd.db"))
    put(etcd, b"lost")
    put(etcd, b"lost")
    expected = read(standby)
    for cluster in (standby, etcd):
        cluster.kill(0)
    data, peer = pathlib.Path(etcd.directory, "node0"), f"http://127.0.0.1:{etcd.peer_port}"
    shutil.rmtree(data)
    flags = f"--name node0 --initial-cluster node0={peer} --initial-advertise-peer-urls {peer} --initial-cluster-token {token}"
    flags += f" --bump-revision {bump} --mark-compacted" if bump else ""
    servers.output(servers.ETCD_RELEASE / "etcdutl", "snapshot", "restore", tmp_path / "etcd.db", "--data-dir", data, *flags.split())
    following.restart(etcd)
    for _ in range(later_writes):
        put(etcd, b"new")
    following.restart(standby)
    halted = following.wait_for(standby, "following halts", lambda status: status["phase"] == "halted")
    assert ("belongs to cluster" if token == "another" else "restored") in halted["problem"]
    assert read(standby, serializable=True) == expected
    assert failure(call, standby, "Range", rpc.RangeRequest(key=b"a"))[0] == grpc.StatusCode.FAILED_PRECONDITION
    follow(standby, "promote", code=1)


@pytest.mark.parametrize("is_in_copy", [True, False])
@pytest.mark.parametrize(("key", "value_bytes"), [(b"l" * (KEY_BYTES_MAX + 1), 0), (b"large", VALUE_BYTES_MAX + 1)], ids=["key", "value"])
def test_a_key_or_value_beyond_the_limits_is_named(vaultdb, key, value_bytes, is_in_copy):
    with servers.etcd(ETCD_MAX_REQUEST_BYTES=str(2 * MIB)) as etcd:
        start = ("start", "--from", servers.url(etcd))
        if not is_in_copy:
            follow(vaultdb, *start)
        put(etcd, b"k" * KEY_BYTES_MAX, b"v" * VALUE_BYTES_MAX)
        put(etcd, key, b"v" * value_bytes)
        if is_in_copy:
            assert servers.ask(vaultdb.url(0, "/v1/follow"), {"from": [servers.url(etcd)]}, {"Content-Type": "application/json"})
        problem = following.wait_for(vaultdb, "a problem", lambda status: status["problem"])["problem"]
        assert key[:5].decode() in problem and str(value_bytes or len(key)) in problem
        follow(vaultdb, "promote", code=1)
        delete(etcd, key)
        follow(vaultdb, *start)
        assert_equal(etcd, vaultdb)
        assert "compared 1 key" in follow(vaultdb, *PROMOTE)


def test_urls_that_are_wrong_change_nothing(etcd, vaultdb):
    with servers.etcd() as other:
        for urls, text in [
            (f"http://{etcd.endpoint(1)}", "refused"),
            (vaultdb.url(0, ""), "the port for etcd clients"),
            (f"http://127.0.0.1:{etcd.peer_port + 1},{servers.url(vaultdb)}", "this cluster"),
            (f"{servers.url(etcd)},{servers.url(other)}", "cluster"),
        ]:
            assert text in follow(vaultdb, "start", "--from", urls, code=1), urls
    put(vaultdb, b"a")
    assert "has keys" in follow(vaultdb, "start", "--from", servers.url(etcd), code=1)


def test_credentials_are_checked_and_never_shown(vaultdb, tmp_path):
    ours, others = (certified.Certificates(tmp_path / name) for name in ("ours", "others"))
    with servers.etcd_with_tls(ours) as etcd:
        def start(trusted, own, user=None, password=PASSWORD, code=1):
            flags = ["--etcd-ca", trusted.file("ca.pem"), *(["--etcd-user", user] if user else [])]
            flags += ["--etcd-cert", own.file("client.pem"), "--etcd-key", own.file("client.key")] if own else []
            return follow(vaultdb, "start", "--from", etcd.tls_url(), *flags, code=code, ETCDCTL_PASSWORD=password)

        put(etcd, b"a")
        for user, keys in {"root": None, "reader": "", "app": "a"}.items():
            etcdctl(etcd, "user", "add", f"{user}:{PASSWORD}")
            if keys is not None:
                etcdctl(etcd, "role", "add", user)
                etcdctl(etcd, "role", "grant-permission", user, "read", keys, "--prefix")
                etcdctl(etcd, "user", "grant-role", user, user)
        etcdctl(etcd, "auth", "enable")
        shown = ""
        for arguments, advice in [
            ((others, ours), "Check the URL and --etcd-ca"), ((ours, None), "--etcd-cert"), ((ours, others), "--etcd-cert"),
            ((ours, ours), "--etcd-user"), ((ours, ours, "reader", PASSWORD + "?"), "its password"), ((ours, ours, "app"), "read all keys"),
        ]:
            refusal = start(*arguments)
            assert advice in refusal
            shown += refusal
        shown += start(ours, ours, "reader", code=0)
        # This ends all tokens.
        as_root = ["--user", f"root:{PASSWORD}"]
        etcdctl(etcd, *as_root, "auth", "disable")
        etcdctl(etcd, "auth", "enable")
        etcdctl(etcd, *as_root, "put", "b", "1", "--lease", etcdctl(etcd, *as_root, "lease", "grant", "600").split()[1])
        assert [found.key for found in read(vaultdb).kvs] == [b"a", b"b"]
        shown += follow(vaultdb, "status") + json.dumps(vaultdb.status(0))
        shown += servers.output("curl", "--fail", "--noproxy", "*", *(vaultdb.url(0, path) for path in ("/metrics", "/v1/events")))
        servers.output(servers.VAULTDB, "backup", "save", tmp_path / "backup", "--from", vaultdb.endpoint(0))
        assert "compared 2 keys, renewed 1 lease" in follow(vaultdb, *PROMOTE)
    for file in (tmp_path / "backup", vaultdb.log(0), f"/proc/{vaultdb.nodes[0].pid}/cmdline"):
        shown += pathlib.Path(file).read_text(errors="replace")
    assert PASSWORD not in shown and pathlib.Path(ours.file("client.key")).read_text().splitlines()[5] not in shown


def secure_etcdctl(cluster, name, token, *arguments):
    sign_in = ["--cacert", cluster.authority(), "--user", f"{name}:{token}"]
    return servers.run(servers.ETCDCTL, "--endpoints", f"https://{cluster.etcd_endpoint(0)}", *sign_in, *arguments)


def test_a_secure_vaultdb_is_followed_with_a_token(vaultdb):
    with servers.vaultdb(servers.Secure) as source:
        def start(name, *grants, code):
            flags = ["--from", f"https://{source.etcd_endpoint(0)}", "--etcd-ca", source.authority(), "--etcd-user", name]
            return follow(vaultdb, "start", *flags, code=code, ETCDCTL_PASSWORD=source.as_admin("token", "create", name, *grants))

        assert "operator" in start("reader", "--read-all", code=1)
        start("standby", "--read-all", "--operator", code=0)
        source.as_admin("put", "a", "1", "--ttl", "600s")
        assert [found.key for found in read(vaultdb).kvs] == [b"a"]
        assert "compared 1 key, renewed 1 lease" in follow(vaultdb, *PROMOTE)


def test_a_lease_of_the_source_belongs_to_all_who_may_write_its_keys(etcd):
    for lease, keys in {1: [b"app/a"], 2: [b"app/b", b"other"], 3: []}.items():
        grant(etcd, lease, 600)
        for key in keys:
            put(etcd, key, lease=lease)
    with servers.vaultdb(servers.Secure) as node:
        tokens = {name: node.as_admin("token", "create", name, f"--{name}", "app/") for name in ("read", "write")}
        node.as_admin("follow", "start", "--from", servers.url(etcd))
        node.as_admin("follow", *PROMOTE)
        own = secure_etcdctl(node, "root", node.admin_token(), "lease", "grant", "600").stdout.split()[1]
        for name, lease, is_allowed in [("read", "1", False), ("read", "3", False), ("write", "2", False), ("write", own, False),
                                        ("write", "1", True), ("write", "3", True)]:
            for action in ("keep-alive --once", "timetolive", "revoke"):
                done = secure_etcdctl(node, name, tokens[name], "lease", *action.split(), lease)
                assert done.returncode == 0 if is_allowed else "permission denied" in done.stderr, (name, lease, action, done.stderr)
