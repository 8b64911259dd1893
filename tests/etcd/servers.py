"""Starts etcd and VaultDB for a test, and runs their command-line clients."""

import contextlib
import functools
import itertools
import os
import pathlib
import shutil
import tempfile

import checks
import clusters
import grpc
import pages
import programs

VAULTDB = os.environ["TEST_VAULTDB"]
ETCD_RELEASE = pathlib.Path(os.environ["TEST_ETCD_RELEASE"])
ETCDCTL = str(ETCD_RELEASE / "etcdctl")
PAGE = pathlib.Path(__file__).parents[2] / "docs/etcd/compatibility.md"
# In memory, fsync costs nothing. Containers often have too little room there.
DATA_ROOT = "/dev/shm" if shutil.disk_usage("/dev/shm").free > 4 * 2**30 else None
WAIT_SECONDS_MAX = 60
QUICK_ETCD = {
    "ETCD_UNSAFE_NO_FSYNC": "true", "ETCD_HEARTBEAT_INTERVAL": "20", "ETCD_ELECTION_TIMEOUT": "100", "ETCD_BCRYPT_COST": "4",
    "GOMAXPROCS": "1", "GOGC": "400",
}
# A busy machine causes no election, which would extend the leases that tests wait for. Fewer timers also save processor time.
CALM_VAULTDB = {"VAULTDB_ELECTION_TIMEOUT_MS_MIN": "2s", "VAULTDB_ELECTION_TIMEOUT_MS_MAX": "3s", "VAULTDB_HEARTBEAT_INTERVAL_MS": "400ms"}
# Each process of pytest has ports of its own, above those of the benchmarks.
PORTS_PER_PROCESS = 100
NODES_MAX = 3
FIRST_SHIFT = 500 + PORTS_PER_PROCESS * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
SHIFTS = itertools.cycle(range(FIRST_SHIFT, FIRST_SHIFT + PORTS_PER_PROCESS - NODES_MAX, NODES_MAX))

# Fixtures configure etcdctl through the environment.
run = functools.partial(programs.run, env=os.environ, timeout=WAIT_SECONDS_MAX)
output = functools.partial(programs.output, env=os.environ, timeout=WAIT_SECONDS_MAX)
# The default limit is for polling. A request that is sent once must not fail because the machine is busy.
ask = functools.partial(clusters.ask, seconds=WAIT_SECONDS_MAX)


class Secure(clusters.VaultDbAsEtcd, clusters.SecureVaultDb):
    pass


class EtcdWithTls(clusters.Etcd):
    """Has a second port for clients, with TLS."""

    def tls_url(self):
        return f"https://{self.endpoint(1)}"

    def command(self, node):
        return [*super().command(node), "--listen-client-urls", f"{url(self)},{self.tls_url()}"]


@contextlib.contextmanager
def start(kind, binary, nodes, settings):
    with tempfile.TemporaryDirectory(prefix="vaultdb-test.", dir=DATA_ROOT) as directory:
        with kind(binary, nodes, os.path.join(directory, "nodes"), settings, next(SHIFTS)) as cluster:
            yield cluster


def etcd(kind=clusters.Etcd, **settings):
    return start(kind, str(ETCD_RELEASE / "etcd"), 1, QUICK_ETCD | settings)


def etcd_with_tls(certificates, **settings):
    files = {"ETCD_CERT_FILE": "server.pem", "ETCD_KEY_FILE": "server.key", "ETCD_TRUSTED_CA_FILE": "ca.pem"}
    return etcd(EtcdWithTls, **{name: certificates.file(file) for name, file in files.items()}, **settings)


def three_etcds():
    """Their members can be killed."""
    careful = {"ETCD_UNSAFE_NO_FSYNC": "false", "ETCD_HEARTBEAT_INTERVAL": "50", "ETCD_ELECTION_TIMEOUT": "500"}
    return start(clusters.Etcd, str(ETCD_RELEASE / "etcd"), NODES_MAX, QUICK_ETCD | careful)


def vaultdb(kind=clusters.VaultDbAsEtcd, nodes=1, **settings):
    return start(kind, VAULTDB, nodes, CALM_VAULTDB | settings)


def url(cluster, node=0):
    return f"http://{cluster.etcd_endpoint(node)}"


def member_id(cluster, node):
    status = checks.wait_until("status", WAIT_SECONDS_MAX, lambda: clusters.ask(f"{url(cluster, node)}/v3/maintenance/status", {}))
    return status["header"]["member_id"]


def connect(cluster, node=0):
    # A shared connection would remember that an earlier server on this port is down.
    options = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0, "grpc.max_receive_message_length": -1}
    return grpc.insecure_channel(cluster.etcd_endpoint(node), list(options.items()))


def run_examples(section, addresses, home, ready_url=""):
    """Returns the output that the page does not show."""
    (home / "vaultdb").symlink_to(VAULTDB)
    environment = os.environ | {"HOME": str(home), "PATH": f"{home}:{ETCD_RELEASE}:{os.environ['PATH']}"}
    with pages.run(section, addresses, home, environment, WAIT_SECONDS_MAX, ready_url) as printed:
        return printed
