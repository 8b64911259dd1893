"""Options and fixtures of all tests."""

import pytest

import servers


def pytest_addoption(parser):
    parser.addoption("--seed", type=int, default=1, help="of the random requests")
    parser.addoption("--requests", type=int, default=100_000, help="number of random requests")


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
