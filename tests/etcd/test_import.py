"""`vaultdb import --from-etcd` copies one revision of a real etcd, or says why it cannot."""

import concurrent.futures
import contextlib
import json
import pathlib

import certified
import grpc
import pytest
from aetcd import rpc

import servers

MIB = 1024 * 1024
THREE = {b"a": b"1", b"b": b"2", b"c": b"3"}


def fill(cluster, pairs):
    with servers.connect(cluster) as channel:
        put = rpc.KVStub(channel).Put
        for key, value in pairs.items():
            put(rpc.PutRequest(key=key, value=value))


def contents(cluster):
    with servers.connect(cluster) as channel:
        return {pair.key: pair.value for pair in rpc.KVStub(channel).Range(rpc.RangeRequest(key=b"\0", range_end=b"\0")).kvs}


def etcdctl(etcd, line):
    return servers.output(servers.ETCDCTL, "--endpoints", servers.url(etcd), *line.split())


def copy(url, vaultdb, *flags, code=0, **options):
    done = servers.run(servers.VAULTDB, "import", "--endpoints", vaultdb.endpoint(0), "--from-etcd", url, *flags, **options)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


@contextlib.contextmanager
def after_first_page(etcd, *commands):
    """The URL of a proxy that runs these commands of etcdctl before it passes the first page on."""
    waiting = list(commands)

    class Proxy(grpc.GenericRpcHandler):
        def service(self, call):
            def forward(request, context):
                token = [(name, value) for name, value in call.invocation_metadata if name == "token"]
                try:
                    answer = channel.unary_unary(call.method)(request, metadata=token)
                except grpc.RpcError as error:
                    context.abort(error.code(), error.details())
                while waiting and call.method.endswith("/Range") and rpc.RangeResponse.FromString(answer).kvs:
                    etcdctl(etcd, waiting.pop(0))
                return answer

            return grpc.unary_unary_rpc_method_handler(forward)

    with servers.connect(etcd) as channel, concurrent.futures.ThreadPoolExecutor(1) as threads:
        proxy = grpc.server(threads, [Proxy()])
        port = proxy.add_insecure_port("127.0.0.1:0")
        proxy.start()
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            proxy.stop(None).wait()
    assert not waiting


def etcd_with_tls(folder, client_subject="/O=client"):
    """Creates the certificates ca, other, server and client in the folder, and starts an etcd that trusts ca."""
    certificates = certified.Certificates(folder, key=certified.P256)
    certificates.create("other", "/O=other")
    certificates.issue("client", client_subject)
    return servers.etcd_with_tls(certificates, ETCD_CLIENT_CERT_AUTH="true")


def test_every_byte_is_copied(etcd, vaultdb):
    assert copy(servers.url(etcd), vaultdb) == "imported 0 keys from revision 1 of etcd\n"
    pairs = {b"\0": b"", b"\0\0": bytes(range(256)), b"\xff\xff": b"last"} | {b"a/%d" % n: b"%d" % n for n in range(300)}
    # After many small values, a page of these exceeds the limit of an answer.
    pairs |= {b"b/%d" % n: bytes([n]) * MIB for n in range(25)}
    pairs[b"largest"] = b"v" * (3 * MIB // 2 - 100)
    fill(etcd, pairs)
    # It computes for seconds, on processors that it shares with all other tests.
    report = json.loads(copy(servers.url(etcd), vaultdb, "--output", "json", timeout=5 * servers.WAIT_SECONDS_MAX))
    assert report == {"imported": len(pairs), "skipped": 0, "etcd_revision": len(pairs) + 1}
    assert contents(vaultdb) == pairs


def test_prefix_and_leases_select_keys(etcd, vaultdb):
    fill(etcd, {b"a": b"", b"a/": b"1", b"a0": b""})
    etcdctl(etcd, f"put a/lock 2 --lease {etcdctl(etcd, 'lease grant 600').split()[1]}")
    assert "keys with a lease were skipped: 1" in copy(servers.url(etcd), vaultdb, "--prefix", "a/")
    assert contents(vaultdb) == {b"a/": b"1"}
    copy(servers.url(etcd), vaultdb, "--prefix", "a/", "--with-leased")
    assert contents(vaultdb) == {b"a/": b"1", b"a/lock": b"2"}
    copy(servers.url(etcd), vaultdb, "--prefix", "a/", "--add-prefix", "old/")
    assert contents(vaultdb) == {b"a/": b"1", b"a/lock": b"2", b"old/a/": b"1"}


def test_writes_during_the_copy_are_not_in_it(etcd, vaultdb):
    pairs = {b"%d" % n: b"old" for n in range(10)}
    fill(etcd, pairs)
    with after_first_page(etcd, "put 1 new", "del 9", "put z new") as url:
        assert copy(url, vaultdb) == "imported 10 keys from revision 11 of etcd\n"
    assert contents(vaultdb) == pairs != contents(etcd)


def test_compaction_during_the_copy_is_an_error(etcd, vaultdb):
    fill(etcd, THREE)
    with after_first_page(etcd, "put d 4", "compact 5") as url:
        assert "or import from a snapshot. Only the first 1 keys" in copy(url, vaultdb, code=1)


def test_user_signs_in_again_when_the_token_ends(etcd, vaultdb):
    fill(etcd, THREE)
    etcdctl(etcd, "user add root:secret")
    etcdctl(etcd, "auth enable")
    user = ["--etcd-user", "root"]
    assert "Give --etcd-user" in copy(servers.url(etcd), vaultdb, code=1)
    assert "invalid user ID or password" in copy(servers.url(etcd), vaultdb, *user, code=1, ETCDCTL_PASSWORD="wrong")
    with after_first_page(etcd, "--user root:secret auth disable", "auth enable") as url:
        copy(url, vaultdb, *user, ETCDCTL_PASSWORD="secret")
    assert contents(vaultdb) == THREE


def test_tls_with_a_client_certificate(vaultdb, tmp_path):
    with etcd_with_tls(tmp_path) as etcd:
        fill(etcd, THREE)
        for flags, code, text in [
            ("--etcd-ca other.pem", 1, "Check the URL and --etcd-ca"),
            ("--etcd-ca ca.pem", 1, "Nothing was imported"),
            ("--etcd-ca ca.pem --etcd-cert client.pem --etcd-key other.key", 2, "the client certificate or its key"),
            ("--etcd-ca ca.pem --etcd-cert client.pem --etcd-key client.key", 0, "imported 3 keys"),
        ]:
            assert text in copy(etcd.tls_url(), vaultdb, *flags.split(), code=code, cwd=tmp_path)
    assert contents(vaultdb) == THREE


def test_the_certificate_of_auto_tls_is_its_own_authority(vaultdb):
    """Its curve is P-521."""
    with servers.etcd(servers.EtcdWithTls, ETCD_AUTO_TLS="true") as etcd:
        fill(etcd, THREE)
        [certificate] = pathlib.Path(etcd.directory).glob("**/fixtures/client/cert.pem")
        copy(etcd.tls_url(), vaultdb, "--etcd-ca", str(certificate))
    assert contents(vaultdb) == THREE


def test_common_name_is_a_user_who_needs_only_the_prefix(vaultdb, tmp_path):
    # With so many keys, the prefix is read in several ranges.
    allowed = {b"app/%d" % n: b"1" for n in range(200)}
    with etcd_with_tls(tmp_path, "/CN=app") as etcd:
        fill(etcd, allowed | {b"app": b"", b"app0": b""})
        for line in [
            "user add root:secret", "user add app --no-password", "role add app",
            "role grant-permission app read app/ --prefix", "user grant-role app app", "auth enable",
        ]:
            etcdctl(etcd, line)
        flags = ["--etcd-ca", "ca.pem", "--etcd-cert", "client.pem", "--etcd-key", "client.key"]
        assert "Give a --prefix that the user may read" in copy(etcd.tls_url(), vaultdb, *flags, code=1, cwd=tmp_path)
        copy(etcd.tls_url(), vaultdb, *flags, "--prefix", "app/", cwd=tmp_path)
    assert contents(vaultdb) == allowed


@pytest.fixture
def smaller_values(monkeypatch):
    monkeypatch.setitem(servers.CALM_VAULTDB, "VAULTDB_VALUE_BYTES_MAX", "1MiB")


@pytest.mark.usefixtures("smaller_values")
def test_errors_name_their_cause(etcd, vaultdb):
    fill(etcd, {b"k" * 5000: b"", b"large": b"v" * (MIB + 1)})
    good = servers.url(etcd)
    for url, flags, code, text in [
        (good, "--prefix k", 1, 'kkk…": '),
        (good, "--prefix large", 1, 'key "large": not applied'),
        (f"http://{etcd.endpoint(1)}", "", 1, "connection refused. Nothing was imported"),
        (vaultdb.url(0, ""), "", 1, "Give the client URL of etcd"),
        (etcd.endpoint(0), "", 2, "does not begin with http://"),
        (f"https://{etcd.endpoint(0)}", "", 2, "give --etcd-ca"),
        (f"{good}/app", "", 2, "--prefix selects keys"),
        (good, "--etcd-user root", 2, "ETCDCTL_PASSWORD"),
        (good, "keys.csv", 2, "cannot be used with"),
        (good, "--header", 2, "cannot be used with"),
    ]:
        assert text in copy(url, vaultdb, *flags.split(), code=code)
    assert contents(vaultdb) == {}


@pytest.mark.parametrize("flag", ["--prefix=a", "--with-leased", "--etcd-user=root"])
def test_import_of_a_file_refuses_flags_for_etcd(flag):
    done = servers.run(servers.VAULTDB, "import", "keys.csv", flag)
    assert done.returncode == 2 and flag.partition("=")[0] in done.stderr
