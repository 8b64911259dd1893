"""A real API server runs on three members in etcd's place. The commands of docs/etcd-tools.md take a deletion back, and the archive
replaces all disks."""

import contextlib
import os
import shutil

import certified
import clusters
import control_plane
import pages
import programs
import pytest

import paths
from objects import DEFAULT

SECTIONS = pages.sections(paths.ROOT / "docs/etcd-tools.md")
MAPS, NAMES = f"{DEFAULT}/configmaps", ["menu", "prices", "stock"]
HTTP_PORT = 13000


class InEtcdsPlace(certified.Etcd):
    def spawn(self, node):
        variables = {"VAULTDB_HADDR": self.address(node, HTTP_PORT), "VAULTDB_BACKUP_TO": f"{self.directory}/archive"}
        command = [*self.hosts.enter(node), self.binary, "etcd", *self.flags(node)]
        return clusters.spawn(command, self.log(node), self.environment | variables)


@pytest.fixture
def store(network, certificates, tmp_path):
    with InEtcdsPlace(paths.VAULTDB, tmp_path / "store", certificates, network) as started:
        yield started


@pytest.fixture
def plane(store, tmp_path):
    with contextlib.closing(control_plane.ControlPlane(paths.PROGRAMS, tmp_path / "kubernetes", store)) as started:
        started.start_api_server()
        yield started


def run_section(title, plane):
    store, environment = plane.store, programs.environment(plane.directory) | {"PATH": os.defpath}
    replacements = {
        "localhost:11000": store.address(0, HTTP_PORT), "/etc/kubernetes/pki/etcd": str(store.certificates.directory),
        "healthcheck-client": "client", ".crt": ".pem", "vaultdb ": f"{paths.VAULTDB} ",
        "kubectl ": f"{paths.PROGRAMS}/kubectl --kubeconfig {plane.kubeconfig} ",
    }
    section = SECTIONS["Commands"] + SECTIONS[title]
    with pages.run(section, replacements, plane.directory, environment, programs.WAIT_SECONDS_MAX) as lines:
        return lines


def contents(plane):
    return {item["metadata"]["uid"]: item["data"] for item in plane.api.get(MAPS)["items"]}


def test_deleted_objects_return_and_so_does_a_cluster_that_has_lost_all_disks(store, plane):
    plane.wait_for(DEFAULT)
    for name in NAMES:
        plane.api.call("POST", MAPS, {"metadata": {"name": name}, "data": {"text": name * 100_000}})
    saved = contents(plane)
    assert "/registry/configmaps/" in next(line for line in run_section("Find what fills the store", plane) if "/registry/" in line)

    def seen():
        return [line.split()[:2] for line in plane.log("kubectl").read_text().splitlines()]

    plane.start("kubectl", f"--kubeconfig={plane.kubeconfig}", "get", "configmaps", "--watch", "--output-watch-events", "--no-headers")
    programs.wait_until("kubectl lists the objects", lambda: len(seen()) == len(NAMES))
    run_section("Undo a deletion", plane)
    events = [[kind, name] for kind in ("ADDED", "DELETED", "ADDED") for name in NAMES]
    programs.wait_until("kubectl sees them return", lambda: seen() == events)
    assert contents(plane) == saved

    version = int(plane.api.get(MAPS)["metadata"]["resourceVersion"])
    status_url = f"https://{store.address(0, HTTP_PORT)}/status"
    programs.wait_until("the upload", lambda: (clusters.ask(status_url, tls=store.certificates.tls)["backup"]["revision"] or 0) >= version)
    for node in range(store.nodes):
        store.kill(node)
        shutil.rmtree(f"{store.directory}/node{node}")
    store.environment["VAULTDB_RESTORE_FROM"] = f"{store.directory}/archive"
    for node in range(store.nodes):
        store.restart(node)
    programs.wait_until("the restored cluster", store.formed)
    plane.start_api_server()
    assert contents(plane) == saved
    plane.api.call("POST", MAPS, {"metadata": {"name": "afterwards"}})
