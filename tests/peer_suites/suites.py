"""What each suite consists of, and how its source is changed to start VaultDB.

From etcd's suite, the tests of the v2 API, of discovery and of internals are left out. Its waits are scaled, and its tests of users send an
admin token until they call `AuthEnable`. For a new minor release, adapt the edits and the expected failures, and raise `SERIES`.
"""

from dataclasses import dataclass, field

from go_source import Rule, drop, inside, keep, replace

# The releases for which the rules and the expected failures were written.
SERIES = {"golang-k8s-apiserver-dev": "0.36", "golang-etcd-server-dev": "3.5"}


@dataclass(frozen=True)
class Suite:
    # Also the folder here that has its Go files and its expected failures.
    name: str
    # The import path to which the other paths are relative.
    root: str
    packages: list[str]
    # The package that our Go files join.
    joined: str
    rules: dict[str, list[Rule]]
    test_seconds_max: int
    left_out: list[str] = field(default_factory=list)
    # Each of these files is all that is compiled of its package.
    sufficient: list[str] = field(default_factory=list)
    # If there are any, only tests that reach one of these functions are run.
    store_functions: set[str] = field(default_factory=set)
    # Whether TEST_STORE=etcd runs a test on etcd.
    has_control: bool = False


KUBERNETES = Suite(
    name="kubernetes",
    root="k8s.io/apiserver/pkg",
    packages=["storage/cacher", "storage/etcd3", "registry/generic/registry", "storage/storagebackend/factory"],
    joined="storage/etcd3/testserver",
    rules={"storage/etcd3/testserver/test_server.go": [replace(r"func RunEtcd\b", "func runEmbeddedEtcd")]},
    # One test creates 10,001 pods, one after another.
    test_seconds_max=600,
    # The rest of this package needs the clients of all of Kubernetes' APIs, which are 300 packages.
    sufficient=["util/flowcontrol/apf_context.go"],
    store_functions={"RunEtcd", "NewUnsecuredEtcd3TestClientServer"},
    has_control=True,
)

# These are about the v2 API, discovery, or the inside of etcd's server, which they reach through its Go types.
ETCD_FILES_LEFT_OUT = ["cluster", "corrupt", "grpc", "hashkv", "member", "metrics", "testing", "tracing", "v2_http_kv", "v3_alarm"]
# The constants, the configuration, and what creates clients.
ETCD_KEPT = (
    r"|ClusterConfig|memberLogger|grpcAPI|(New|Wait)ClientV3|(make|Make\w+|Close)Clients|(New)?ClusterV3"
    r"|ClusterV3\.(\w*Client(V3)?|Terminate|GetLearnerMembers)"
)
CONNECT = replace(r"clientv3\.New\(", "connect(")

ETCD = Suite(
    name="etcd",
    root="go.etcd.io/etcd/tests",
    packages=["integration", "integration/clientv3"]
    + [f"integration/clientv3/{name}" for name in ("lease", "concurrency", "connectivity", "naming", "experimental/recipes")],
    joined="integration",
    rules={
        # Tests wait for a number of ticks. A tick is the time between two heartbeats.
        "integration/cluster.go": [keep(ETCD_KEPT), replace(r"(tickDuration +=).*", r"\1 50 * time.Millisecond")],
        "integration/cluster_direct.go": [CONNECT],
        "integration/testing.go": [CONNECT],
        "integration/lazy_cluster.go": [replace(r"\.URL\(\)", ".GRPCURL()")],
        # The check for leaked goroutines ignores Go's cleanup of cached certificates, but knows only its former name.
        "../client/pkg/testutil/leak.go": [replace(r"\(\*certCache\)\.evict", "(*weakCertCache).newCert.func1")],
        # These tests call etcd's server, or depend on its database file.
        "integration/v3_leadership_test.go": [
            drop(r"TestMoveLeader|TestTransferLeadershipWithLearner|\w+FirstCommitNotification"),
            replace(r"\S+\.TransferLeadership\(\)", "error(nil)"),
        ],
        "integration/v3_auth_test.go": [drop("TestV3AuthAlarm")],
        "integration/v3_grpc_test.go": [drop("TestV3StorageQuotaAPI")],
        "integration/v3_lease_test.go": [drop("TestV3LeaseCheckpoint")],
        "integration/clientv3/maintenance_test.go": [drop("TestMaintenanceSnapshotErrorInflight")],
        # These tests expect a certain division of events into messages, which the API does not promise.
        "integration/v3_watch_restore_test.go": [replace(r"(cerr :=) wStream\.Recv\(\)", r"\1 receiveRevisions(wStream, 5, 16)")],
        "integration/clientv3/watch_test.go": [
            inside("testWatchMultiWatcher", replace(r"\S+\.Watch\(.*", r"integration.OneEventPerMessage(\g<0>)"))
        ],
    },
    test_seconds_max=120,
    left_out=[f"integration/{name}_test.go" for name in ETCD_FILES_LEFT_OUT],
)

SUITES = {suite.name: suite for suite in (KUBERNETES, ETCD)}
