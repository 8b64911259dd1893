"""etcdctl prints the same for VaultDB as for etcd."""

import pathlib
import re
import shlex
import subprocess

import pytest

import servers

# Debian 12 has 3.4.23.
both_releases = pytest.mark.parametrize("etcdctl", ["etcdctl", servers.ETCDCTL], ids=["system", "current"])
ONLY_SINCE_3_5 = ["get a --prefix --count-only -w fields", "auth status"]
# What also differs between two installations of etcd. The first pattern selects commands.
MASKS = [
    ("", r'(?m)^\{"level":.*\n', ""),
    ("", r'("(cluster_id|member_id|raft_term|ClusterID|MemberID|RaftTerm|ID)" ?: ?)[1-9]\d*', r"\1N"),
    ("", r"(127\.0\.0\.1|localhost):\d+", "ADDRESS"),
    ("endpoint health", r"[\d.]+[µm]?s\b", "TIME"),
    ("endpoint status", r"[\d.]+ [kM]?B\b", "SIZE"),
    ("endpoint status", r"3\.[56]\.\d+", "VERSION"),
    ("endpoint status|member list", r"\b[1-9a-f][0-9a-f]*\b", "N"),
    ("lease grant", r"\b[0-9a-f]{16}\b", "N"),
    ("lock|elect", r"/[0-9a-f]{8,}\b", "/LEASE"),
    ("lease timetolive", r'(remaining\(|"ttl":)3[0-6]\d\d', r"\1N"),
    ("endpoint hashkv", r'(, |"hash":)\d+', r"\1N"),
    ("-w table", r"([ -])\1+", r"\1"),
]


def watch_until(command, stdin, last):
    limited = ["timeout", str(servers.WAIT_SECONDS_MAX), *command]
    with subprocess.Popen(limited, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as watch:
        watch.stdin.write(stdin)
        watch.stdin.flush()
        text = ""
        while last not in text and (line := watch.stdout.readline()):
            text += line
        watch.terminate()
        # A closed pipe would end etcdctl before it has released its lock.
        watch.communicate()
    assert last in text, command
    return text


def printed(etcdctl, cluster, line):
    rest, _, last = line.removeprefix("!").partition(" ... ")
    arguments, _, stdin = rest.replace("|", "\n").partition(" <<< ")
    command = [etcdctl, "--endpoints", cluster.etcd_endpoint(0), *shlex.split(arguments)]
    if last:
        text = watch_until(command, stdin, last)
    else:
        done = servers.run(*command, stdin=stdin, cwd=cluster.directory)
        assert bool(done.returncode) == line.startswith("!"), f"{cluster.name}: {line}: {done.stderr}"
        text = f"{done.stdout}exit code {done.returncode}\n{done.stderr}"
    for commands, pattern, replacement in MASKS:
        if re.search(commands, line):
            text = re.sub(pattern, replacement, text)
    return text


@both_releases
def test_output_is_equal(etcdctl, etcd, vaultdb):
    for cluster in (etcd, vaultdb):
        # etcdctl cannot choose the id.
        servers.output("curl", "--fail", f"{servers.url(cluster)}/v3/lease/grant", "--data", '{"ID": 77, "TTL": 3600}')
    script = pathlib.Path(__file__).with_name("etcdctl.txt").read_text().splitlines()
    lines = [line for line in script if line and not line.startswith("#")] + (ONLY_SINCE_3_5 if etcdctl == servers.ETCDCTL else [])
    results = [(line, printed(etcdctl, etcd, line), printed(etcdctl, vaultdb, line)) for line in lines]
    different = [f"$ {line}\n--- etcd\n{theirs}--- VaultDB\n{ours}" for line, theirs, ours in results if theirs != ours]
    assert not different, "\n".join(different)


@both_releases
def test_leader_moves(etcdctl, monkeypatch):
    for name in ("ETCDCTL_DIAL_TIMEOUT", "ETCDCTL_COMMAND_TIMEOUT"):
        # This command mistakes them for flags that are given twice.
        monkeypatch.delenv(name)
    timeouts = [f"--{name}-timeout={servers.WAIT_SECONDS_MAX}s" for name in ("dial", "command")]
    with servers.vaultdb(nodes=3) as cluster:
        target = (cluster.wait_leader() + 1) % cluster.size
        endpoints = ",".join(map(cluster.etcd_endpoint, range(cluster.size)))
        servers.output(etcdctl, *timeouts, "--endpoints", endpoints, "move-leader", f"{int(servers.member_id(cluster, target)):x}")
        assert cluster.wait_leader() == target


@both_releases
def test_token_is_the_password_over_tls(etcdctl):
    with servers.vaultdb(servers.Secure) as node:
        token = node.as_admin("token", "create", "app", "--write", "app/")
        anybody = [etcdctl, "--endpoints", f"https://{node.etcd_endpoint(0)}", "--cacert", node.authority()]
        app = [*anybody, "--user", f"app:{token}"]
        assert servers.output(*app, "put", "app/a", "one") == "OK\n"
        assert servers.output(*app, "get", "app/", "--prefix") == "app/a\none\n"
        assert watch_until([*app, "watch", "app/a", "--rev", "1"], "", "one") == "PUT\napp/a\none\n"
        servers.output(*app, "endpoint", "health")
        for command, error in [
            ([*app, "put", "other", "1"], "permission denied"),
            ([*app, "get", "app/", "--from-key"], "permission denied"),
            ([*app, "watch", "other"], "permission denied"),
            ([*anybody, "get", "app/a"], "user name is empty"),
            ([*anybody, "--user", "app:wrong", "get", "app/a"], "authentication failed"),
        ]:
            assert f"etcdserver: {error}" in servers.run(*command).stderr, command
        node.as_admin("token", "revoke", "app")
        assert "etcdserver: authentication failed" in servers.run(*app, "get", "app/a").stderr
