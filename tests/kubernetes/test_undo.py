"""A real API server runs on three members in etcd's place. The commands of docs/etcd/etcd-mode.md take a deletion back, and the archive
replaces all disks."""

import contextlib
import os
import shutil
import signal

import certified
import clusters
import control_plane
import pages
import programs
import pytest

import paths
from objects import DEFAULT

SECTIONS = pages.sections(paths.ROOT / "docs/etcd/etcd-mode.md")
MAPS, NAMES = f"{DEFAULT}/configmaps", ["menu", "prices", "stock"]
SHOP, SHOP_MAPS = "/api/v1/namespaces/shop/configmaps", 1_000
HTTP_PORT = 13000


class InEtcdsPlace(certified.Etcd):
    def flags(self, node):
        return super().flags(node) if self.binary == paths.ETCD else ["etcd", *super().flags(node)]

    def variables(self, node):
        """etcd itself ignores these."""
        return {"VAULTDB_HADDR": self.address(node, HTTP_PORT), "VAULTDB_BACKUP_TO": f"{self.directory}/archive"}


@pytest.fixture
def store(network, certificates, tmp_path):
    with InEtcdsPlace(paths.VAULTDB, tmp_path / "store", certificates, network) as started:
        yield started


@pytest.fixture
def plane(store, tmp_path):
    with contextlib.closing(control_plane.ControlPlane(paths.PROGRAMS, tmp_path / "kubernetes", store)) as started:
        started.start_api_server()
        yield started


def run_section(title, plane, more_replacements=None):
    store, environment = plane.store, programs.environment(plane.directory) | {"PATH": os.defpath}
    replacements = {
        "localhost:11000": store.address(0, HTTP_PORT), "/etc/kubernetes/pki/etcd": str(store.certificates.directory),
        "healthcheck-client": "client", ".crt": ".pem", "vaultdb ": f"{paths.VAULTDB} ",
        "kubectl ": f"{paths.PROGRAMS}/kubectl --kubeconfig {plane.kubeconfig} ",
    } | (more_replacements or {})
    section = SECTIONS["Commands"] + SECTIONS[title]
    with pages.run(section, replacements, plane.directory, environment, programs.WAIT_SECONDS_MAX) as lines:
        return lines


def contents(plane, path=MAPS):
    own = [item for item in plane.api.get(path)["items"] if item["metadata"]["name"] != "kube-root-ca.crt"]
    return {item["metadata"]["uid"]: item["data"] for item in own}


def wait_archived(store, version):
    status_url = f"https://{store.address(0, HTTP_PORT)}/status"
    programs.wait_until("the upload", lambda: (clusters.ask(status_url, tls=store.certificates.tls)["backup"]["revision"] or 0) >= version)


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

    wait_archived(store, int(plane.api.get(MAPS)["metadata"]["resourceVersion"]))
    for node in range(store.size):
        store.kill(node)
        shutil.rmtree(f"{store.directory}/node{node}")
    store.environment["VAULTDB_RESTORE_FROM"] = f"{store.directory}/archive"
    for node in range(store.size):
        store.restart(node)
    programs.wait_until("the restored cluster", store.formed)
    plane.start_api_server()
    assert contents(plane) == saved
    plane.api.call("POST", MAPS, {"metadata": {"name": "afterwards"}})


def create_shop(plane):
    plane.start_controllers()
    plane.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
    for number in range(SHOP_MAPS):
        plane.api.call("POST", SHOP, {"metadata": {"name": f"map-{number}"}, "data": {"text": str(number)}})
    return contents(plane, SHOP)


def lose_and_get_back(plane, saved, source):
    """Deletes the namespace, and goes on working, so that only `source` still has it."""
    plane.start("kubectl", f"--kubeconfig={plane.kubeconfig}", "get", "configmaps", "-n=shop", "--watch", "--output-watch-events")

    def added():
        return [line.split()[0] for line in plane.log("kubectl").read_text().splitlines() if " map-" in line].count("ADDED")

    programs.wait_until("kubectl lists the objects", lambda: added() == SHOP_MAPS)
    plane.api.call("DELETE", "/api/v1/namespaces/shop")
    programs.wait_until("the namespace is gone", lambda: plane.api.send("GET", "/api/v1/namespaces/shop")[0] == 404)
    for name in ("shop-2", "later"):
        plane.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
        plane.api.call("POST", f"/api/v1/namespaces/{name}/configmaps", {"metadata": {"name": "later"}})
    revision = plane.api.get(MAPS)["metadata"]["resourceVersion"]
    clusters.ask(f"{plane.store.etcd_url(0)}/v3/kv/compaction", {"revision": revision}, tls=plane.store.certificates.tls)

    run_section("Get a namespace back from a backup", plane, {"s3://my-bucket/etcd --to 'yesterday 14:00'": source})
    programs.wait_until("kubectl is done", lambda: added() == 2 * SHOP_MAPS or not plane.servers["kubectl"].is_running())
    # On a busy machine, the API server closes a watch that falls behind. One that resumes, as that of a controller does, misses nothing.
    assert added() == 2 * SHOP_MAPS or b"apiserver_terminated_watchers_total{" in plane.api.call("GET", "/metrics")
    events = plane.api.watch(SHOP, revision, 3)
    assert {event["object"]["metadata"]["uid"] for event in events if event["type"] == "ADDED"} >= saved.keys()
    programs.wait_until("the API server has them", lambda: saved.items() <= contents(plane, SHOP).items())
    assert plane.api.get("/api/v1/namespaces/shop")["status"]["phase"] == "Active"
    for name in ("shop-2", "later"):
        plane.api.get(f"/api/v1/namespaces/{name}/configmaps/later")
    plane.api.call("POST", SHOP, {"metadata": {"name": "afterwards"}})


def test_a_deleted_namespace_returns_from_the_archive(store, plane):
    saved = create_shop(plane)
    version = int(plane.api.get(SHOP)["metadata"]["resourceVersion"])
    wait_archived(store, version)
    lose_and_get_back(plane, saved, f"{store.directory}/archive --to {version}")


def test_a_deleted_namespace_returns_from_a_snapshot_of_etcd(network, certificates, tmp_path):
    with InEtcdsPlace(paths.ETCD, tmp_path / "store", certificates, network) as store, \
            contextlib.closing(control_plane.ControlPlane(paths.PROGRAMS, tmp_path / "kubernetes", store)) as plane:
        plane.start_api_server()
        saved, file = create_shop(plane), certificates.file
        programs.output(
            f"{paths.ETCD}ctl", f"--endpoints={store.etcd_url(0)}", f"--cacert={file('ca.pem')}", f"--cert={file('client.pem')}",
            f"--key={file('client.key')}", "snapshot", "save", tmp_path / "snapshot.db",
        )
        plane.close()
        for node in store.nodes:
            node.kill(signal.SIGTERM)
        store.binary = paths.VAULTDB
        for node in range(store.size):
            store.restart(node)
        programs.wait_until("VaultDB has taken over", store.formed)
        plane.start_api_server()
        plane.start_controllers()
        lose_and_get_back(plane, saved, str(tmp_path / "snapshot.db"))
