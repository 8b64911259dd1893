"""A running control plane moves from etcd to VaultDB with the commands of docs/etcd/migration.md."""

import base64
import contextlib
import json
import shlex

import certified
import clusters
import control_plane
import pages
import programs
import pytest

import objects
import paths
from objects import DEFAULT

SECTIONS = pages.sections(paths.ROOT / "docs/etcd/migration.md")
EVENTS, MAPS = f"{DEFAULT}/events", f"{DEFAULT}/configmaps"
# Longer than the move takes on a busy machine, so that the event ends on VaultDB.
EVENT_TTL = "--event-ttl=40s"


@pytest.fixture
def stores(network, certificates, tmp_path):
    with certified.Etcd(paths.ETCD, tmp_path / "etcd", certificates, network) as etcd, \
            certified.VaultDb(paths.VAULTDB, tmp_path / "vaultdb", certificates, network) as vaultdb:
        yield etcd, vaultdb
        print(vaultdb.log_tails())


def run_section(title, etcd, vaultdb):
    """The result of its last command, or of the first that fails."""
    file = etcd.certificates.file
    variables = {
        "VAULTDB_ENDPOINTS": vaultdb.address(0, vaultdb.http_port), "VAULTDB_TLS_CA": file("ca.pem"),
        "VAULTDB_TOKEN": programs.output(paths.VAULTDB, "token", "admin", f"{vaultdb.directory}/node0").strip(),
    }
    replacements = {f"https://etcd{node + 1}:2379": etcd.etcd_url(node) for node in range(certified.NODES)} | {
        "/etc/kubernetes/pki/etcd/ca.crt": file("ca.pem"),
        "/etc/kubernetes/pki/apiserver-etcd-client.crt": file("client.pem"),
        "/etc/kubernetes/pki/apiserver-etcd-client.key": file("client.key"),
    }
    for command, _ in pages.commands(SECTIONS[title], replacements):
        done = programs.run(paths.VAULTDB, *shlex.split(command)[1:], **variables)
        if done.returncode != 0:
            break
    return done


def versions(api):
    """Of all objects that only the stopped controllers and this test change."""
    found = {}
    for group in ("/api/v1", "/apis/apps/v1", "/apis/rbac.authorization.k8s.io/v1"):
        for resource in api.get(group)["resources"]:
            if "watch" in resource["verbs"] and resource["name"] not in ("events", "endpoints"):
                for item in api.get(f"{group}/{resource['name']}")["items"]:
                    found[item["metadata"]["uid"]] = item["metadata"]["resourceVersion"]
    return found


def create(api, collection, body):
    return json.loads(api.call("POST", collection, body))["metadata"]["resourceVersion"]


def changes(api, collection, version, *names):
    for event in api.watch(collection, version, programs.WAIT_SECONDS_MAX):
        assert event["type"] != "ERROR", event
        if (name := event["object"]["metadata"].get("name")) in names:
            yield event["type"], name


def test_every_section_with_commands_is_run():
    # tests/etcd/test_page.py runs the last two.
    assert set(SECTIONS) == {"Follow etcd", "Switch", "The way back", "Import keys", "From a snapshot"}


def test_a_control_plane_moves_with_its_versions_watches_and_events(stores, tmp_path):
    etcd, vaultdb = stores

    def succeed(title):
        done = run_section(title, etcd, vaultdb)
        assert done.returncode == 0, done.stdout + done.stderr

    def pods(count):
        plane.restart_exited_controllers()
        return sum("nodeName" in pod["spec"] for pod in api.get(f"{DEFAULT}/pods")["items"]) == count

    with contextlib.closing(control_plane.ControlPlane(paths.PROGRAMS, tmp_path / "kubernetes", etcd)) as plane:
        api, deployments = plane.api, "/apis/apps/v1/namespaces/default/deployments"
        plane.start_api_server(EVENT_TTL)
        plane.start_controllers()
        objects.create_nodes(api, 2)
        succeed("Follow etcd")
        succeed("The way back")
        api.call("POST", deployments, objects.deployment("web", 5))
        succeed("Follow etcd")
        programs.wait_until("5 Pods are scheduled", lambda: pods(5))
        plane.stop_controllers()

        on_etcd = versions(api)
        first = create(api, EVENTS, objects.event("first"))
        last = create(api, EVENTS, objects.event("before"))
        plane.stop(control_plane.API_SERVER)
        succeed("Switch")
        event = {"key": base64.b64encode(b"/registry/events/default/before").decode()}
        assert clusters.ask(f"{etcd.etcd_url(0)}/v3/kv/range", event, tls=etcd.certificates.tls)["count"] == "1"
        etcd.stop()
        plane.store = vaultdb
        plane.start_api_server(EVENT_TTL)

        assert len(on_etcd) > 100 and versions(api) == on_etcd
        assert int(create(api, MAPS, objects.named("after"))) > int(last)
        # Events have no cache in the API server, so this watch reads what VaultDB has followed.
        seen = changes(api, EVENTS, first, "before")
        assert [next(seen), next(seen)] == [("ADDED", "before"), ("DELETED", "before")]
        plane.start_controllers()
        api.call("PATCH", f"{deployments}/web", {"spec": {"replicas": 7}})
        programs.wait_until("7 Pods are scheduled", lambda: pods(7))
