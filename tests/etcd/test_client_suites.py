"""The test suites in the source packages of two Python clients pass against three VaultDB nodes."""

import importlib.metadata
import os
import pathlib
import sys

import clusters
import pytest

import servers

SUITE_SECONDS_MAX = 600
NOT_SUPPORTED = {
    "test_lease_*": "there are no leases",
    "test_lock_*": "locks need leases",
    "test_hash": "there is no Maintenance.Hash",
    "test_snapshot": "there is no Maintenance.Snapshot",
    "test_*_alarm*": "each of them raises an alarm, which clients cannot do",
}
# Arguments of pytest, the tests that are left out and why, and the number of the others.
SUITES = {
    "etcd3": (["tests"], NOT_SUPPORTED | {"test_user_pwd_auth": "it creates a user; VaultDB has tokens"}, 61),
    "aetcd": (
        ["tests", "--with-cluster", "--asyncio-mode=auto"],
        NOT_SUPPORTED | {
            "test_auth": "it creates a user; VaultDB has tokens",
            "test_replace_with_lease_success": "there are no leases",
            "test_status_member": "its cleanup ends an alarm, which clients cannot do; etcd3 has the same test",
        },
        69,
    ),
}


class NamedAsExpected(clusters.VaultDbAsEtcd):
    """The suites check the names of the members."""

    node_name = "pifpaf"


def unpack_tests(package, directory):
    """Only the tests, so that they use the installed package."""
    version = importlib.metadata.version(package)
    archive = pathlib.Path(sys.prefix, f"{package}-{version}.tar.gz")
    if not archive.exists():
        download = ["download", "--no-deps", "--no-binary", package, "--dest", sys.prefix, f"{package}=={version}"]
        servers.output(sys.executable, "-m", "pip", *download, timeout=SUITE_SECONDS_MAX)
    servers.output("tar", "-xf", archive, "--strip-components=1", f"{package}-{version}/tests", cwd=directory)


@pytest.mark.parametrize("package", SUITES)
def test_suite_passes(package, tmp_path):
    arguments, left_out, passing = SUITES[package]
    unpack_tests(package, tmp_path)
    with servers.vaultdb(NamedAsExpected, nodes=3) as cluster:
        leader = cluster.wait_leader()
        url = f"http://{cluster.etcd_endpoint(leader)}"
        report = servers.output(
            sys.executable, "-m", "pytest", "-q", "--tb=short", "--disable-warnings", "-p", "suite_plugin", *arguments,
            cwd=tmp_path, timeout=SUITE_SECONDS_MAX,
            PATH=f"{servers.ETCD_RELEASE}:{os.environ['PATH']}", PYTHONPATH=os.path.dirname(__file__),
            PYTHON_ETCD_HTTP_URL=url, TEST_ETCD_HTTP_URL=url, TEST_ETCD_VERSION="v3.5", TEST_LEFT_OUT=" ".join(left_out),
            TEST_OTHER_NODES=" ".join(str(each.pid) for node, each in enumerate(cluster.processes) if node != leader),
            # The generated code of etcd3 is too old for the default one.
            PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="python",
        )
    assert f"\n{passing} passed" in report, report
