"""Options and fixtures of all tests."""

import itertools
import os

import pytest

import launcher
import servers

BACKGROUND_NICENESS = 5


def pytest_addoption(parser):
    parser.addoption("--seed", type=int, default=1, help="of the random requests and takeovers")
    parser.addoption("--takeovers", type=int, default=2, help="number of takeovers while leases expire")
    parser.addoption("--requests", type=int, default=50_000, help="number of random requests")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    first, last = ([item for item in items if item.get_closest_marker(name)] for name in ("mostly_waits", "background"))
    others = [item for item in items if item not in first + last]
    # Each process begins with two neighbors, of which only one should be long.
    items[:] = [item for pair in itertools.zip_longest(first, others) for item in pair if item] + last


def pytest_runtest_setup(item):
    if item.get_closest_marker("background"):
        # Servers inherit it. It cannot be undone, but only such tests follow.
        os.nice(max(0, BACKGROUND_NICENESS - os.nice(0)))


@pytest.fixture(autouse=True)
def patient_etcdctl(monkeypatch):
    for name in ("ETCDCTL_DIAL_TIMEOUT", "ETCDCTL_COMMAND_TIMEOUT"):
        monkeypatch.setenv(name, f"{servers.WAIT_SECONDS_MAX}s")


@pytest.fixture
def etcd():
    with servers.etcd() as cluster:
        yield cluster


@pytest.fixture
def vaultdb():
    with servers.vaultdb() as cluster:
        yield cluster


@pytest.fixture
def site(tmp_path):
    started = launcher.Launcher(tmp_path)
    yield started
    for member in started.running.values():
        member.kill()
        print(member.log_tail())
    started.locks.close()
