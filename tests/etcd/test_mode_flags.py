"""`vaultdb etcd` takes etcd's flags, variables and file, and has its three switches for access."""

import base64
import random
import resource
import socket
import ssl
import time

import checks
import pytest
from endpoint import Endpoint

import servers
from launcher import CLIENT, METRICS, PEER, Launcher, host


def put_json(url: str, name: str) -> object:
    return servers.ask(f"{url}/v3/kv/put", {"key": "YQ==", "value": "MQ=="}, {"Host": name})


def test_the_settings_of_milvus_start_a_node_that_reports_to_systemd(site: Launcher) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(site.home / "notify"))
        systemd.settimeout(servers.WAIT_SECONDS_MAX)
        flags = [f"-advertise-client-urls={site.url(0)}", "-listen-client-urls", site.url(0), "--data-dir", "etcd-data"]
        site.spawn(
            0, [str(site.binary), *flags], ETCD_AUTO_COMPACTION_MODE="revision", ETCD_AUTO_COMPACTION_RETENTION="1000",
            ETCD_QUOTA_BACKEND_BYTES="4294967296", ETCD_SNAPSHOT_COUNT="50000", ETCD_LISTEN_PEER_URLS=site.url(0, PEER),
            NOTIFY_SOCKET=str(site.home / "notify"),
        )
        assert systemd.recv(100) == b"READY=1"
    assert "is healthy" in site.run(0, "endpoint health").stderr + site.ctl(0, "endpoint health")
    assert "variable ETCD_SNAPSHOT_COUNT has no effect" in site.log(0)
    [member] = site.members(0).values()
    assert (member["name"], member["peerURLs"], member["clientURLs"]) == ("default", ["http://localhost:2380"], [site.url(0)])


def test_the_settings_of_apisix_start_a_node(site: Launcher) -> None:
    site.spawn(
        0, [servers.VAULTDB, "etcd"], ETCD_ENABLE_V2="true", ALLOW_NONE_AUTHENTICATION="yes", ETCD_DAEMON_USER="etcd",
        ETCD_ADVERTISE_CLIENT_URLS="http://etcd.example.org:2379", ETCD_LISTEN_CLIENT_URLS=site.url(0),
        ETCD_LISTEN_PEER_URLS=site.url(0, PEER),
    )
    site.wait_ready(0)
    assert put_json(site.url(0), "etcd.example.org:2379")
    assert "variable ETCD_DAEMON_USER is not a flag of etcd" in site.log(0)
    assert (site.home / "default.etcd/member/vaultdb/identity.json").exists()


def test_the_flags_of_discovery_are_known_and_a_file_may_have_only_comments(site: Launcher) -> None:
    site.start_all([0], "--discovery-dial-timeout=2s", "--discovery-insecure-transport")
    assert "--discovery-dial-timeout has no effect" in site.log(0)
    (site.home / "discovery.yml").write_text("discovery-config:\n  token: cluster\n")
    assert "list the members in --initial-cluster" in site.refusal(1, "--config-file=discovery.yml")
    # With the defaults it would use the ports of the machine, so it meets a data directory that it cannot create.
    (site.home / "default.etcd").write_text("")
    (site.home / "comments.yml").write_text("# name: default\n")
    assert "default.etcd" in site.refusal(1, "--config-file=comments.yml")


def test_a_setting_that_only_seems_to_keep_somebody_out_stops_the_start(site: Launcher) -> None:
    for flag, needed in {
        "--peer-client-cert-auth": "https in the peer URLs", "--client-cert-auth": "a client URL with https",
        "--client-crl-file=revoked": "--trusted-ca-file",
    }.items():
        assert f"keeps nobody out without {needed}" in site.refusal(0, flag)
    (site.home / "etcd.yml").write_text("ClientTLSInfo: {CRLFile: revoked.crl}\n")
    assert "etcd may obey this key" in site.refusal(0, "--config-file=etcd.yml")
    site.variables["VAULTDB_CLUSTER_SECRET_FILE"] = "secret"
    assert "VAULTDB_CLUSTER_SECRET_FILE protects nothing in etcd mode" in site.refusal(0)


def test_a_member_on_loopback_serves_only_its_own_names_unless_told_otherwise(site: Launcher) -> None:
    site.start_all([0])
    site.start_all([1], "--host-whitelist=*")
    requests = [(0, "localhost"), (0, "printer.local"), (1, "printer.local")]
    assert [site.request(number, "/v3/kv/range", {"key": "YQ=="}, Host=name)[0] for number, name in requests] == [200, 403, 200]
    assert "VAULTDB_ALLOWED_HOSTS" in site.request(0, "/v3/kv/range", {"key": "YQ=="}, Host="printer.local")[1]
    site.variables["VAULTDB_ALLOWED_HOSTS"] = "printer.local"
    site.start_all([2])
    names = ["localhost", "printer.local", "scanner.local"]
    assert [site.request(2, "/v3/kv/range", {"key": "YQ=="}, Host=name)[0] for name in names] == [200, 200, 403]


def test_a_file_replaces_all_flags_and_only_its_ports_are_open(site: Launcher) -> None:
    site.use_tls()
    (site.home / "etcd.yml").write_text(f"""
        name: from-file
        wal-dir:
        proxy: 'off'
        listen-client-urls: {site.url(0)}, http://{host(1)}:{CLIENT}
        listen-peer-urls: http://{host(0)}:{PEER},http://{host(1)}:{PEER}
        listen-metrics-urls: http://{host(0)}:{METRICS}
        experimental-watch-progress-notify-interval: 5000000000
        tls-min-version: TLS1.3
        log-outputs: [stderr]
        client-transport-security:
          cert-file: peer.pem
          key-file: peer.key
          auto-tls: false
        peer-transport-security:
    """)
    site.spawn(0, [str(site.binary), "--name=from-flag", "--config-file", "etcd.yml"])
    site.wait_ready(0)
    assert site.listening(0) == {f"{host(n)}:{port}" for n, port in [(0, CLIENT), (1, CLIENT), (0, PEER), (1, PEER), (0, METRICS)]}
    assert put_json(f"http://{host(1)}:{CLIENT}", "localhost")
    assert site.ctl(0, "get a", certificate="") == "a\n1\n"
    assert [member["name"] for member in site.members(0).values()] == ["from-file"]
    metrics = Endpoint(host(0), METRICS, servers.WAIT_SECONDS_MAX)
    assert [metrics.request("GET", path)[0] for path in ("/livez", "/readyz", "/health", "/metrics")] == [200] * 4
    assert metrics.request("POST", "/v3/kv/range", b'{"key": "YQ=="}')[0] == 404
    old = ssl.create_default_context(cafile=site.home / "ca.pem")
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError), socket.create_connection((host(0), CLIENT)) as connection:
        old.wrap_socket(connection, server_hostname=host(0))


def test_what_cannot_be_obeyed_is_refused_by_name(site: Launcher) -> None:
    assert servers.output(site.binary, "--version").startswith("etcd Version: 3.6.")
    assert "--initial-cluster-state" in servers.output(servers.VAULTDB, "etcd", "--help")
    for flags, reason in {
        "--peer-auto-tls": "--peer-auto-tls is not supported",
        "--auth-token=other": '--auth-token: "other" is not simple or jwt',
        "--nmae=x": "--nmae: etcd has no such flag",
        "--name": "--name: it needs a value",
        "--force-new-cluster=maybe": "--force-new-cluster: it is not true or false",
        "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2": "leaves nothing of TLS1.2",
        "--election-timeout=100 --heartbeat-interval=100": "--election-timeout",
        "--listen-client-urls=unix://socket:1": "--listen-client-urls",
        f"--listen-client-urls=https://{host(0)}:{CLIENT}": "--cert-file: a URL with https needs it",
        f"--listen-peer-urls=https://{host(0)}:{PEER}": "--listen-peer-urls: all must have the scheme",
        "--initial-cluster=other=http://localhost:1": 'it has no member "m0"',
        "--initial-cluster-state=existing": "no other member is listed",
    }.items():
        assert reason in site.refusal(0, *flags.split())
    assert not (site.home / "m0").exists()


def test_the_quota_refuses_values_until_space_is_freed(site: Launcher) -> None:
    site.start_all([0], f"--quota-backend-bytes={2**24}")
    _, metrics = Endpoint(host(0), CLIENT, servers.WAIT_SECONDS_MAX).request("GET", "/metrics")
    assert b"etcd_server_quota_backend_bytes %d\n" % 2**24 in metrics

    def is_refused(number: int) -> bool:
        value = base64.b64encode(random.Random(number).randbytes(2**19)).decode()
        return servers.ask(f"{site.url(0)}/v3/kv/put", {"key": base64.b64encode(b"k%d" % number).decode(), "value": value}) is None

    numbers = iter(range(1_000))
    checks.wait_until("a refusal", servers.WAIT_SECONDS_MAX, lambda: is_refused(next(numbers)), 0.05)
    assert "database space exceeded" in site.error(0, "put a 1")
    assert "NOSPACE" in site.ctl(0, "alarm list")
    site.ctl(0, "snapshot save full.db")
    compaction = site.run(0, f"compact {site.json(0, 'del --prefix k')['header']['revision']} --physical")
    # The deleted values fill more than half of the quota, so the node compacts them, too, and may be first.
    assert compaction.returncode == 0 or "required revision has been compacted" in compaction.stderr
    site.insist(0, "put a 1")


def test_passwords_work_without_tls_on_every_node_until_they_are_disabled(site: Launcher) -> None:
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    lease = site.ctl(0, "lease grant 600").split()[1]
    assert "root user does not exist" in site.error(0, "auth enable")
    site.enable_auth()
    for node in (2, 1, 0):
        assert "user name is empty" in site.error(node, "get app/a --consistency=s")
    session = servers.ask(f"{site.url(0)}/v3/auth/authenticate", {"name": "ada", "password": "horse"})["token"]
    put = {"key": base64.b64encode(b"app/a").decode()}
    assert servers.ask(f"{site.url(1)}/v3/kv/put", put, {"Authorization": session})
    assert not servers.ask(f"{site.url(1)}/v3/kv/put", put, {"Authorization": session[:-4] + "AAAA"})
    site.ctl(2, f"--user ada:horse lease keep-alive --once {lease}")
    assert "permission denied" in site.error(1, "--user ada:horse put other 1")
    assert "invalid auth management" in site.error(1, "--user root:secret user delete root")
    site.stop(0, 1, 2)
    site.start_all([0, 1, 2])
    assert "user name is empty" in site.error(1, "put app/a 1")
    site.ctl(1, "--user root:secret auth disable")
    for node in (2, 1, 0):
        site.ctl(node, "put other 1")


@pytest.mark.parametrize("identifies", [True, False])
def test_a_certificate_may_do_everything_until_auth_is_enabled(site: Launcher, identifies: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    site.use_tls()
    site.start_all([0], f"--client-cert-auth={identifies}")

    def is_refused(certificate: str, reason: str) -> bool:
        """etcdctl retries until its time is up. On a busy machine, that may be before its first handshake."""
        with monkeypatch.context() as impatient:
            impatient.setenv("ETCDCTL_COMMAND_TIMEOUT", "3s")
            assert "deadline exceeded" in site.error(0, "get a", certificate)
        return reason in site.log(0)

    checks.wait_until("an anonymous client is refused", servers.WAIT_SECONDS_MAX, lambda: is_refused("", "has presented no certificate"))
    checks.wait_until("a stranger is refused", servers.WAIT_SECONDS_MAX, lambda: is_refused("stranger", "the client certificate"))
    for line in ["put a 1", "defrag", "snapshot save saved.db", "user add root:secret", "user add ada --no-password", "auth enable"]:
        site.ctl(0, line, "ada")
    assert site.ctl(0, "--user root:secret get a", "ada") == "a\n1\n"
    assert ("permission denied" if identifies else "user name is empty") in site.error(0, "get a", "ada")
    assert (site.run(0, "get a", "root").returncode == 0) == identifies


@pytest.mark.parametrize("command", ["grpc-proxy start", "gateway start --help"])
def test_the_proxies_of_etcd_are_refused_with_advice(site: Launcher, command: str) -> None:
    done = servers.run(site.binary, *command.split())
    assert done.returncode == 2 and "load balancer" in done.stderr


def test_the_metrics_describe_the_process_and_the_member(site: Launcher) -> None:
    before = time.time()
    site.start_all([0], site.cluster(0))
    metrics = dict(line.rsplit(" ", 1) for line in site.request(0, "/metrics")[1].splitlines())
    # The kernel gives the time of its boot in whole seconds.
    assert before - 2 <= float(metrics["process_start_time_seconds"]) <= time.time()
    assert float(metrics["process_cpu_seconds_total"]) > 0
    assert int(metrics["process_max_fds"]) == resource.prlimit(site.running[0].pid, resource.RLIMIT_NOFILE)[0]
    assert metrics[f'etcd_server_id{{server_id="{site.id_of(0, 0)}"}}'] == "1"
    assert '"storage":"3.5.0"' in site.request(0, "/version")[1]
