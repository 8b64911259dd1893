"""The test suites of four Python libraries pass against three VaultDB nodes."""

import importlib.metadata
import os
import pathlib
import sys

import clusters
import pytest

import servers

SUITE_SECONDS_MAX = 600
NEEDS_SECURITY = "test_sign_in_passes runs it, on a secure node"
NOT_SUPPORTED = {
    "test_snapshot": "it opens the snapshot as a database file of etcd",
    "test_*_alarm*": "each of them raises an alarm, which clients cannot do",
}
# Arguments of pytest, the tests that are left out and why, and the number of those that pass.
SUITES = {
    "etcd3": (["tests"], NOT_SUPPORTED | {"test_user_pwd_auth": NEEDS_SECURITY}, 76),
    "aetcd": (
        ["tests", "--with-cluster", "--asyncio-mode=auto", "-p", "asyncio", "-p", "pytest_mock"],
        NOT_SUPPORTED | {"test_auth": NEEDS_SECURITY},
        87,
    ),
    "etcd3gw": (["--pyargs", "etcd3gw.tests"], {}, 39),
    # It skips 24 tests by itself, for features that its etcd driver lacks.
    "tooz": (["--pyargs", "tooz.tests.test_coordination"], {}, 52),
}
# The suites expect an etcd in plain text that lets anybody add the first user, and disable authentication afterwards.
ETCDCTL_AS_ADMIN = """#!/bin/sh
as_admin() {{ {etcdctl} --endpoints "https://$TEST_SECURE_ENDPOINT" --cacert "$TEST_AUTHORITY" --user "root:{token}" "$@"; }}
case "$*" in
*"auth disable") as_admin auth disable 2>&1 | grep "cannot be disabled" ;;
*) as_admin "$@" ;;
esac
"""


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


@pytest.mark.mostly_waits
@pytest.mark.parametrize("package", SUITES)
def test_suite_passes(package, tmp_path):
    arguments, left_out, passing = SUITES[package]
    if "--pyargs" not in arguments:
        unpack_tests(package, tmp_path)
    with servers.vaultdb(NamedAsExpected, nodes=3) as cluster:
        leader = cluster.wait_leader()
        url = servers.url(cluster, leader)
        report = servers.output(
            sys.executable, "-m", "pytest", "-q", "-rfs", "--tb=short", "--disable-warnings", "-p", "suite_plugin", *arguments,
            cwd=tmp_path, timeout=SUITE_SECONDS_MAX, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
            PATH=f"{servers.ETCD_RELEASE}:{os.environ['PATH']}", PYTHONPATH=os.path.dirname(__file__),
            PYTHON_ETCD_HTTP_URL=url, TEST_ETCD_HTTP_URL=url, TEST_ETCD_VERSION="v3.5", TEST_LEFT_OUT=" ".join(left_out),
            TOOZ_TEST_URL=f"etcd3+{url}?api_version=v3", TOOZ_TEST_HTTP_URL=url, TOOZ_TEST_ETCD_PORT=url.rpartition(":")[2],
            TEST_OTHER_NODES=" ".join(str(each.pid) for node, each in enumerate(cluster.nodes) if node != leader),
            # The generated code of etcd3 is too old for the default one.
            PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="python",
        )
    assert f"\n{passing} passed" in report, report


@pytest.mark.parametrize("package, test", [("etcd3", "tests/test_etcd3.py::TestClient::test_user_pwd_auth"), ("aetcd", "tests/integration/test_auth.py")])
def test_sign_in_passes(package, test, tmp_path):
    unpack_tests(package, tmp_path)
    with servers.vaultdb(servers.Secure) as node:
        (tmp_path / "etcdctl").write_text(ETCDCTL_AS_ADMIN.format(etcdctl=servers.ETCDCTL, token=node.admin_token()))
        (tmp_path / "etcdctl").chmod(0o700)
        report = servers.output(
            sys.executable, "-m", "pytest", "-q", "--tb=short", "--disable-warnings", "-p", "suite_plugin", test,
            *SUITES[package][0][1:], cwd=tmp_path, timeout=SUITE_SECONDS_MAX, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
            PATH=f"{tmp_path}:{os.environ['PATH']}", PYTHONPATH=os.path.dirname(__file__), TEST_LEFT_OUT="",
            TEST_SECURE_ENDPOINT=node.etcd_endpoint(0), TEST_AUTHORITY=node.authority(), PYTHON_ETCD_HTTP_URL=servers.url(node),
            PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="python",
        )
    assert "\n1 passed" in report, report
