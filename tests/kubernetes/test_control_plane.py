"""Kubernetes works on three secure nodes while they fail. The tests share a control plane, and the last one reads its log.

Each node is killed, paused and partitioned in turn. Meanwhile, watchers must see every change once and in order. A watcher of the API
server's cache may skip changes only after a 410. The programs have their default settings, except for shorter times in the tests of expiry
and 410 Gone. The API server may log only the storage errors that etcd_errors.txt lists. To add the errors of a run on etcd to that file,
pass `--store etcd --record`.
"""

import base64
import json
import random
from concurrent.futures import ThreadPoolExecutor

import control_plane
import programs
import pytest

import faults
import objects
import paths
import storage_errors
from objects import DEFAULT

MIB = 2**20
# Above 256 MiB, which is the most that VaultDB would hold in memory for one answer.
PAGE_MIB = 260
UPLOADS_AT_ONCE = 3
DICE = random.Random(1)


def random_text(size):
    return base64.b64encode(DICE.randbytes(size)).decode()


def names(listed):
    return [item["metadata"]["name"] for item in listed["items"]]


def test_a_deployment_becomes_scheduled_pods_while_nodes_are_killed(plane):
    api, deployments = plane.api, "/apis/apps/v1/namespaces/default/deployments"

    def hosts_of(count):
        plane.restart_exited_controllers()
        pods = [pod for pod in api.get(f"{DEFAULT}/pods")["items"] if "deletionTimestamp" not in pod["metadata"]]
        hosts = {pod["spec"].get("nodeName") for pod in pods}
        return len(pods) == count and None not in hosts and hosts

    with faults.meanwhile(plane, faults.killed):
        nodes = objects.create_nodes(api, 3)
        api.call("POST", deployments, objects.deployment("web", 30))
        assert programs.wait_until("30 Pods are scheduled", lambda: hosts_of(30)) == set(nodes)
        api.call("PATCH", f"{deployments}/web", {"spec": {"replicas": 10}})
        programs.wait_until("10 Pods remain", lambda: hosts_of(10))


def test_custom_resources_work_while_nodes_are_paused(plane):
    api, count = plane.api, 10
    with faults.meanwhile(plane, faults.paused):
        widgets = objects.define(api, "example.com", "Widget")
        plane.wait_for(widgets)
        for number in range(count):
            api.call("POST", widgets, objects.named(f"w{number}", apiVersion="example.com/v1", kind="Widget", size=number))
        api.call("PATCH", f"{widgets}/w1", {"size": 100})
        api.call("DELETE", f"{widgets}/w0")
        assert [widget["size"] for widget in api.get(widgets)["items"]] == [100, *range(2, count)]
    api.call("DELETE", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com")
    programs.wait_until("the definition is deleted with its objects", lambda: api.send("GET", widgets)[0] == 404)


def test_the_largest_objects_are_stored_and_watched_while_nodes_are_cut_off(plane):
    api = plane.api
    blobs = objects.define(api, "example.com", "Blob")
    plane.wait_for(blobs)
    cases = [
        (f"{DEFAULT}/secrets", {}, lambda: {"file": random_text(MIB)}),
        (blobs, {"apiVersion": "example.com/v1", "kind": "Blob"}, lambda: random_text(int(1.4 * MIB) * 3 // 4)),
    ]
    with faults.meanwhile(plane, faults.cut_off):
        for collection, kind, new_data in cases:
            api.call("POST", collection, objects.named("large", data=new_data(), **kind))
            data = new_data()
            api.call("PATCH", f"{collection}/large", {"data": data})
            # The API server reads an object from the store. A list comes from the cache, which a watch of the store fills.
            assert api.get(f"{collection}/large")["data"] == data
            assert [item["data"] for item in api.get(collection)["items"]] == [data]


@pytest.fixture(scope="module")
def hasty_api(plane):
    """An API server that does in seconds what takes five minutes and an hour by default."""
    plane.stop_controllers()
    plane.start_api_server("--etcd-compaction-interval=3s", "--event-ttl=5s")
    return plane.api


def test_events_expire(hasty_api):
    events = f"{DEFAULT}/events"
    version = json.loads(hasty_api.call("POST", events, objects.event("brief")))["metadata"]["resourceVersion"]
    changes = (event for event in hasty_api.watch(events, version, 60) if event["object"]["metadata"].get("name") == "brief")
    assert next(changes)["type"] == "DELETED"
    assert hasty_api.send("GET", f"{events}/brief")[0] == 404


def test_pages_show_one_state_until_it_is_compacted(hasty_api):
    api, maps = hasty_api, "/api/v1/namespaces/pages/configmaps"
    api.call("POST", "/api/v1/namespaces", objects.named("pages"))
    created = [f"m{number:02}" for number in range(25)]
    for name in created:
        api.call("POST", maps, objects.named(name))

    def read_during_a_change():
        """None if a compaction came between the pages."""
        api.call("PATCH", f"{maps}/m24", {"data": {"state": "old"}})
        first = api.get(f"{maps}?limit=10")
        api.call("PATCH", f"{maps}/m24", {"data": {"state": "new"}})
        status, rest = api.send("GET", f"{maps}?limit=20&continue={first['metadata']['continue']}")
        assert status in (200, 410), rest
        return status == 200 and (first, json.loads(rest))

    first, rest = programs.wait_until("two pages are read", read_during_a_change)
    assert first["metadata"]["remainingItemCount"] == 15
    assert names(first) + names(rest) == created
    assert rest["items"][-1]["data"] == {"state": "old"}

    def expired():
        status, answer = api.send("GET", f"{maps}?limit=20&continue={first['metadata']['continue']}")
        return status == 410 and json.loads(answer)

    # The refusal has a token with which the list goes on in the current state.
    rest = api.get(f"{maps}?limit=20&continue={programs.wait_until('the next page is gone', expired)['metadata']['continue']}")
    assert names(rest) == created[10:]
    assert rest["items"][-1]["data"] == {"state": "new"}


def test_the_api_server_restarts_with_more_than_256_mib_in_one_page(plane):
    api, secrets = plane.api, "/api/v1/namespaces/large/secrets"
    plane.stop_controllers()
    api.call("POST", "/api/v1/namespaces", objects.named("large"))
    created, data = [f"s{number:03}" for number in range(PAGE_MIB)], {"file": random_text(MIB)}
    with ThreadPoolExecutor(UPLOADS_AT_ONCE) as threads:
        all(threads.map(lambda name: api.call("POST", secrets, objects.named(name, data=data)), created))

    plane.start_api_server()
    # Version 0 is answered from the cache.
    last = api.get(f"{secrets}?resourceVersion=0&fieldSelector=metadata.name={created[-1]}")
    assert [item["data"] for item in last["items"]] == [data]
    kubectl = [paths.PROGRAMS / "kubectl", "--kubeconfig", plane.kubeconfig]
    assert programs.output(*kubectl, "get", "secrets", "--namespace=large", "--no-headers").split()[::4] == created


def test_the_api_server_logs_no_storage_error_that_it_does_not_log_on_etcd(plane, request):
    found = storage_errors.find(plane.log(control_plane.API_SERVER).read_text(errors="replace"))
    if request.config.option.record:
        storage_errors.record(found)
    unexpected = [line for cause, line in found.items() if cause not in storage_errors.on_etcd()]
    assert not unexpected, "\n".join(unexpected)
