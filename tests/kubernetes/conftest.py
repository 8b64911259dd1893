"""Options and fixtures of all tests. The tests of a file share one store and one control plane."""

import contextlib

import certified
import control_plane
import pytest
from networks import Network

import paths
from hosts import Hosts


def pytest_addoption(parser):
    parser.addoption("--store", choices=["vaultdb", "etcd"], default="vaultdb", help="what the programs run on")
    parser.addoption("--record", action="store_true", help="with --store etcd: add the errors of this run to etcd_errors.txt")


def pytest_configure(config):
    if config.option.record and config.option.store != "etcd":
        raise pytest.UsageError("--record needs --store etcd")


@pytest.fixture(scope="session")
def network():
    with contextlib.closing(Network()) as created:
        yield Hosts(created)


@pytest.fixture(scope="session")
def certificates(network, tmp_path_factory):
    addresses = [control_plane.ADDRESS, *map(network.address, range(certified.NODES))]
    return certified.Certificates(tmp_path_factory.mktemp("certificates"), addresses)


@pytest.fixture(scope="module")
def store(request, network, certificates, tmp_path_factory):
    kind, binary = (certified.Etcd, paths.ETCD) if request.config.option.store == "etcd" else (certified.VaultDb, paths.VAULTDB)
    with kind(binary, tmp_path_factory.mktemp("store"), certificates, network) as started:
        yield started


@pytest.fixture(scope="module")
def plane(store, tmp_path_factory):
    with contextlib.closing(control_plane.ControlPlane(paths.PROGRAMS, tmp_path_factory.mktemp("kubernetes"), store)) as started:
        started.start_api_server()
        started.start_controllers()
        yield started


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and "store" in item.funcargs:
        report.sections.append(("logs of the store", item.funcargs["store"].log_tails()))
    return report
