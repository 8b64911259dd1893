"""`vaultdb etcd --dry-run` reports each refusal of a takeover while etcd runs, and a go is followed by none."""

import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess

import certified
import disks
import pytest
from skips import report_skip

import servers
from launcher import CLIENT, ETCD, HTTP, PEER, b64, host
from many_leases import write_leases

ALL = [0, 1, 2]
REFUSED = "Would be refused"
UNCHECKED = "Not checked"
# A member that runs already only warns of these.
UNMET_FLAGS = {
    "--auth-token=jwt,sign-method=ES256K,priv-key=key": 'the sign-method "ES256K" is not supported',
    "--auth-token=jwt,sign-method=RS256,priv-key=missing": "missing: No such file",
    "--feature-gates=InitialCorruptCheck=true,Future=true": '"Future=true" is unknown',
    "--enable-v2": "no v2 API",
    "--cors=https://pages.example": "pages of other origins",
    "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA": "none is supported",
}


def section(done, title):
    return done.stdout.partition(f"{title}:\n")[2].partition("\n\n")[0]


def assert_go(done):
    assert done.returncode == 0, done.stdout


def assert_no_go(done, title, reason):
    assert done.returncode == 1 and reason in section(done, title), done.stdout


def names(site):
    return sorted((site.home / "m0").rglob("*"))


@pytest.fixture
def one(site):
    site.start_all([0], site.cluster(0), "--max-request-bytes=20000000", binary=ETCD)
    return site


def test_a_go_on_each_member_is_followed_by_a_takeover(site):
    site.use_tls()
    site.start_all(ALL, site.cluster(*ALL), binary=ETCD)
    site.ctl(0, "put k 1")
    before = names(site)
    done = site.rehearse(0, "--snapshot-count=5", "--auto-tls", "--peer-auto-tls")
    assert_go(done)
    assert section(done, "Checked").count("runs etcd 3.") == 3 and "keys: 1" in section(done, "Checked")
    assert "--snapshot-count has no effect" in section(done, "Would behave differently")
    assert "converting" in done.stderr and names(site) == before

    site.enable_auth()
    assert_no_go(site.rehearse(1), UNCHECKED, "data, users")
    assert_no_go(site.rehearse(1, "--etcd-user=ada", ETCDCTL_PASSWORD="horse"), UNCHECKED, "the role root")
    assert_go(site.rehearse(1, "--etcd-user", "root", ETCDCTL_PASSWORD="secret"))
    assert_go(site.rehearse(2, "--etcd-ca=ca.pem", "--etcd-cert=root.pem", "--etcd-key=root.key"))
    site.stop(*ALL)
    site.start_all(ALL)
    assert site.ctl(2, "get k") == "k\n1\n"
    assert_no_go(site.rehearse(0), UNCHECKED, "VaultDB has started")


def test_a_file_with_numbers_as_helm_prints_them_is_rehearsed_and_obeyed(site):
    lines = [flag.removeprefix("--").replace("=", ": ", 1) for flag in [*site.flags(0), site.cluster(0)]]
    lines += ["quota-backend-bytes: 2.147483648e+09", "max-txn-ops: 1_000", "experimental-watch-progress-notify-interval: 5e+09"]
    lines += ["snapshot-count: 5 # <<< change this", "snapshot-count: 5"]
    (site.home / "etcd.yml").write_text("\n".join(lines))
    site.start_all([0], "--config-file=etcd.yml", binary=ETCD)
    assert_go(site.rehearse(1, "--config-file=etcd.yml"))
    site.stop(0)
    site.start_all([0], "--config-file=etcd.yml")
    assert "etcd_server_quota_backend_bytes 2147483648\n" in site.request(0, "/metrics")[1]


def test_the_keys_of_a_file_count_where_and_as_etcd_reads_them(site):
    site.use_tls()
    config = f"""
        data-dir: m0
        listen-client-urls: {site.url(0)}
        advertise-client-urls: {site.url(0)}
        listen-peer-urls: http://{host(0)}:{PEER}
        Client-Transport-Security: {{cert-file: peer.pem, key-file: peer.key, trusted-CA-file: ca.pem, client-cert-auth: y}}
        trusted-ca-file:
        client-cert-auth: false
        """
    (site.home / "etcd.yml").write_text(config)
    disputed = {
        "client-cert-allowed-hostname: other": "etcd ignores this key there",
        "experimental-tls-min-version: TLS1.3": "etcd ignores this key there",
        'peer-transport-security: {allowed-cn: ["Shop, Inc."]}': "has a comma",
        "<<: {name: default}": "write them out",
        "ClientTLSInfo: {CRLFile: revoked.crl}": "etcd may obey this key",
        "client-transport-security: {cert-file: peer.pem, key-file: peer.key}": "given twice",
        "peer-transport-security: {client-cert-auth: true, Client-Cert-Auth: false}": "given twice",
    }
    for binary in (ETCD, ""):
        site.start_all([0], "--config-file=etcd.yml", binary=binary)
        assert [site.request(0, "/version", tls=site.tls(name))[0] for name in ("root", "")] == [200, 0]
        for line, reason in disputed.items():
            (site.home / "disputed.yml").write_text(config + line)
            assert_no_go(site.rehearse(0, "--config-file=disputed.yml"), REFUSED, reason)
        site.stop(0)


def test_limits_of_tls_that_would_lock_clients_out_are_reported(site):
    site.use_tls()
    site.start_all([0], site.cluster(0), binary=ETCD)
    servers.output("openssl", "req", "-x509", "-newkey", "rsa:1024", "-nodes", "-subj", "/CN=old", "-out", "old.pem", cwd=site.home)
    short_curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-224"]
    servers.output("openssl", "req", "-x509", *short_curve, "-nodes", "-subj", "/CN=short", "-out", "short.pem", cwd=site.home)
    (site.home / "large.crl").write_bytes(bytes(5 << 20))
    for flags, reason in {
        "--trusted-ca-file=old.pem": "less than 2048 bits",
        "--trusted-ca-file=short.pem": "P-224",
        "--client-crl-file=large.crl": "no client could connect",
        "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "none is supported with this key",
        "--trusted-ca-file=stranger.pem --etcd-ca=ca.pem --etcd-cert=root.pem --etcd-key=root.key": "the certificate of --etcd-cert",
    }.items():
        assert_no_go(site.rehearse(0, *flags.split()), REFUSED, reason)
    assert_go(site.rehearse(0, "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"))


def test_flags_are_refused_with_the_words_of_the_real_start(one):
    refusals = UNMET_FLAGS | {
        "--auto-tls --discovery-srv=example": "give a certificate and its key; flag --discovery-srv",
        "--nmae=x": "etcd has no such flag",
        "--election-timeout=100 --heartbeat-interval=100": "--election-timeout",
        "--listen-client-urls=unix://socket:1": "--listen-client-urls",
        f"--listen-peer-urls=https://{host(0)}:{PEER}": "all must have the scheme",
        f"--listen-metrics-urls=https://{host(0)}:{HTTP} --cert-file=missing.pem --key-file=missing.key": "missing.",
        "--trusted-ca-file=missing.pem": "--trusted-ca-file",
    }
    for flags, reason in refusals.items():
        assert_no_go(one.rehearse(0, *flags.split()), REFUSED, reason)
    one.stop(0)
    before = names(one)
    for flags, reason in refusals.items():
        assert reason in one.refusal(0, *flags.split())
    assert names(one) == before

    one.start_all([0])
    for flag, reason in UNMET_FLAGS.items():
        one.stop(0)
        one.start_all([0], flag)
        assert reason in one.log(0)


def test_settings_and_ports_are_refused_with_the_words_of_the_real_start(one):
    refusals = [
        ({"VAULTDB_MEMORY_BYTES_MAX": "1MiB"}, "MiB"), ({"VAULTDB_AUDIT_LOG": "missing/audit.log"}, "missing/audit.log"),
        ({"VAULTDB_BACKUP_TO": "ftp://backups"}, "unknown scheme"), ({"VAULTDB_HADDR": f"{host(0)}:{HTTP}"}, "cannot listen"),
        ({"VAULTDB_HADDR": f"{host(0)}:{CLIENT}"}, f":{CLIENT}"),
    ]
    with socket.create_server((host(0), HTTP)):
        for variables, reason in refusals:
            assert_no_go(one.rehearse(0, **variables), REFUSED, reason)
        one.stop(0)
        for variables, reason in refusals:
            one.spawn(0, [str(one.binary), *one.flags(0)], **variables)
            assert one.exit_code(0) != 0 and reason in one.log(0)


def create(site, path, content="x"):
    (site.home / path).parent.mkdir(exist_ok=True)
    (site.home / path).write_text(content)


def damage_log(site):
    with open(next((site.home / "m0/member/wal").glob("*.wal")), "r+b") as log:
        log.seek(100)
        log.write(b"damage")


def restore_from_later_release(site):
    """etcd 3.5 ignores the storage version. The fixture has users."""
    servers.output("tar", "-xf", pathlib.Path(__file__).with_name("fixtures") / "3.7.1-snapshot.tar.xz", "-C", site.home)
    snapshot = site.home / "snapshot.db"
    snapshot.write_bytes(snapshot.read_bytes().replace(b"storageVersion3.7.0", b"storageVersion3.9.0"))
    site.stop(0)
    site.restore(0, "snapshot.db", site.cluster(0), "--skip-hash-check")
    site.start_all([0], binary=ETCD)
    site.ctl(0, "auth disable --user root:root-pw")


def forbid_hard_links(site):
    site.variables |= {"LD_PRELOAD": str(disks.build_fault_library(site.home)), "NO_HARD_LINKS": "1"}


SPOILERS = {
    "this release reads up to 3.7": restore_from_later_release,
    "has no hard links": forbid_hard_links,
    "alarm CORRUPT": lambda site: site.call(0, "maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=1),
    "has 5000 bytes": lambda site: site.call(0, "kv/put", key=b64("k" * 5_000)),
    "at most 16777216": lambda site: site.call(0, "kv/put", key=b64("k"), value=b64("v" * 17_000_000)),
    "exceeds the limits of VaultDB": lambda site: site.ctl(0, f"user add {'u' * 200} --no-password"),
    "an earlier takeover": lambda site: create(site, "m0/member/former-etcd/db"),
    "does not run in etcd mode": lambda site: create(site, "m0/wal/0000000000000001.seg"),
    "a record of its log is invalid": damage_log,
}


@pytest.mark.parametrize("reason", SPOILERS)
def test_data_is_refused_with_the_words_of_the_real_start(one, reason):
    SPOILERS[reason](one)
    assert_no_go(one.rehearse(0), REFUSED, reason)
    one.stop(0)
    assert reason in one.refusal(0)


@pytest.mark.heavy
def test_too_many_leases_are_refused_with_the_words_of_the_real_start(one):
    """etcd renews all leases before it serves, which takes over a minute beside other tests."""
    reason = "more than the 1000000 leases"
    one.stop(0)
    write_leases(one.home / "m0/member/snap/db", 1_000_001)
    one.start_all([0], binary=ETCD)
    assert_no_go(one.rehearse(0), REFUSED, reason)
    one.stop(0)
    assert reason in one.refusal(0)


def test_only_a_quota_below_the_data_is_reported(one):
    for number in range(8):
        one.call(0, "kv/put", key=b64(str(number)), value=b64(random.Random(number).randbytes(2**19).hex()))
    assert_no_go(one.rehearse(0, f"--quota-backend-bytes={4 << 20}"), REFUSED, "writes would fail")
    # The data takes at most 8 MiB. The hard links of the first snapshot take nothing.
    assert_go(one.rehearse(0, f"--quota-backend-bytes={9 << 20}"))


def test_peers_that_would_not_form_a_cluster_are_reported(site):
    site.use_tls()
    site.start_all(ALL, site.cluster(*ALL), binary=ETCD)
    issued = ["-CA", "../ca.pem", "-CAkey", "../ca.key", "-addext=basicConstraints=CA:FALSE", f"-addext=subjectAltName=IP:{host(9)}"]
    certified.Certificates(site.home / "other", key=certified.P256).create("elsewhere", "/CN=peer", *issued)
    for name, reason in [("stranger", "its certificate"), ("root", "its certificate"), ("other/elsewhere", "is for another address")]:
        assert_no_go(site.rehearse(0, f"--peer-cert-file={name}.pem", f"--peer-key-file={name}.key"), REFUSED, reason)
    assert_no_go(site.rehearse(0, "--peer-cert-allowed-cn=other"), REFUSED, "allowed common names")
    assert_no_go(site.rehearse(0, "--force-new-cluster"), REFUSED, "would split")
    assert_no_go(site.rehearse(0, "--data-dir=m1"), UNCHECKED, "not the directory of the member")
    site.stop(2)
    assert_no_go(site.rehearse(0), REFUSED, f"{host(2)}:{PEER}: Connection refused")


def test_a_check_that_cannot_be_made_is_no_go(one):
    assert_no_go(one.rehearse(0, "--scratch-dir=missing"), UNCHECKED, "--scratch-dir")
    assert_no_go(one.rehearse(0, "--data-dir=missing"), UNCHECKED, "no data of etcd")
    one.stop(0)
    assert_no_go(one.rehearse(0), UNCHECKED, "connection refused")
    assert not (one.home / "missing").exists()


@pytest.mark.parametrize("mount, title, reason", [
    ("mount --bind -o ro m0 m0", REFUSED, "Read-only file system"),
    ("mount -t tmpfs -o size=18m none m0 && cp -r --sparse=always copy/member m0", REFUSED, "disk space in m0/member"),
    ("mount --bind m0/member/snap m0/member/snap", REFUSED, "a mount of its own"),
    ("mount -t tmpfs -o size=100m none scratch", UNCHECKED, "give another --scratch-dir"),
])
def test_an_unfit_disk_is_reported(one, mount, title, reason):
    unshare = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
    if servers.run(*unshare, "true").returncode != 0:
        report_skip("rehearsals on unfit disks", "cannot create a mount namespace")
        pytest.skip("cannot create a mount namespace")
    assert_go(one.rehearse(0))
    shutil.copytree(one.home / "m0", one.home / "copy")
    command = [one.binary, "--dry-run", "--scratch-dir=scratch", *one.flags(0)]
    assert_no_go(servers.run(*unshare, "sh", "-c", f'{mount} && exec "$@"', "sh", *command, cwd=one.home), title, reason)


def test_an_interrupted_rehearsal_leaves_nothing(one):
    one.running[0].send_signal(signal.SIGSTOP)
    command = [one.binary, "--dry-run", "--scratch-dir=.", *one.flags(0)]
    with subprocess.Popen(command, cwd=one.home, stderr=subprocess.PIPE, text=True) as rehearsal:
        assert "downloading" in rehearsal.stderr.readline() and any(one.home.glob("vaultdb-dry-run.*"))
        rehearsal.terminate()
        assert rehearsal.wait(servers.WAIT_SECONDS_MAX) == 128 + signal.SIGTERM
    assert not any(one.home.glob("vaultdb-dry-run.*"))
