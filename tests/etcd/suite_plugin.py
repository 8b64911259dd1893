"""A plugin of pytest that fits the test suites of clients to the cluster of test_client_suites.py."""

import contextlib
import fnmatch
import functools
import os
import pathlib
import signal
import sys
import types

import grpc
import hypothesis
import pytest

# Most examples start etcdctl.
EXAMPLES = 5


@contextlib.contextmanager
def without_quorum():
    pids = [int(pid) for pid in os.environ["TEST_OTHER_NODES"].split()]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def pytest_configure():
    # The profile of etcd3's suite inherits from this one.
    hypothesis.settings.register_profile(
        "quick", max_examples=EXAMPLES, deadline=None, derandomize=True, suppress_health_check=list(hypothesis.HealthCheck)
    )
    hypothesis.settings.load_profile("quick")


@pytest.fixture(autouse=True)
def default_address(request, monkeypatch):
    """Some tests of etcd3 would connect to port 2379."""
    if etcd3 := getattr(request.module, "etcd3", None):
        host, port = os.environ["PYTHON_ETCD_HTTP_URL"].removeprefix("http://").split(":")
        monkeypatch.setattr(etcd3, "client", functools.partial(etcd3.client, host=host, port=port))


@pytest.fixture(autouse=True)
def secure_channels(monkeypatch):
    """The tests of signing in use plain text and port 2379, and aetcd has no option for TLS."""
    if endpoint := os.environ.get("TEST_SECURE_ENDPOINT"):
        trust = grpc.ssl_channel_credentials(pathlib.Path(os.environ["TEST_AUTHORITY"]).read_bytes())
        options = [("grpc.enable_http_proxy", 0)]
        monkeypatch.setattr(grpc, "insecure_channel", lambda *_, **__: grpc.secure_channel(endpoint, trust, options))
        # The test of etcd3 patches a module of this name, which the client does not use.
        monkeypatch.setitem(sys.modules, "etcdrpc", types.SimpleNamespace(AuthStub=None))
        if rpc := sys.modules.get("aetcd.rpc"):
            monkeypatch.setattr(rpc, "insecure_channel", lambda *_, **__: grpc.aio.secure_channel(endpoint, trust, options))


def pytest_collection_modifyitems(items):
    for item in items:
        # The suites find the processes to pause by name, which could match those of somebody else.
        item.module._out_quorum = without_quorum
    for pattern in os.environ["TEST_LEFT_OUT"].split():
        matches = [item for item in items if fnmatch.fnmatch(item.name, pattern)]
        assert matches, f"no test is named {pattern}"
        for item in matches:
            item.add_marker(pytest.mark.skip)
