"""A plugin of pytest that fits the test suites of clients to the cluster of test_client_suites.py."""

import contextlib
import fnmatch
import functools
import os
import signal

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


def pytest_collection_modifyitems(items):
    for item in items:
        # The suites find the processes to pause by name, which could match those of somebody else.
        item.module._out_quorum = without_quorum
    for pattern in os.environ["TEST_LEFT_OUT"].split():
        matches = [item for item in items if fnmatch.fnmatch(item.name, pattern)]
        assert matches, f"no test is named {pattern}"
        for item in matches:
            item.add_marker(pytest.mark.skip)
