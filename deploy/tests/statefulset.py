"""The pods of the manifest form a secure cluster and repair it by themselves. Usage: statefulset.py MANIFEST IMAGE"""

import ipaddress
import json
import sys

import clusters
import yaml

from pods import NAMESPACE, Pods

WAIT_SECONDS_MAX = 90
POLL_SECONDS = 0.2


def expect_soon(what, check):
    clusters.wait_until(what, WAIT_SECONDS_MAX, check, POLL_SECONDS)
    print(f"ok    {what}", flush=True)


def get(pods, pod, path, token):
    return pods.get(pod, {"scheme": "HTTPS", "port": "https", "path": path}, token and {"Authorization": f"Bearer {token}"})


def all_wait(pods):
    expected = {"startupProbe": 200, "livenessProbe": 200, "readinessProbe": 503}
    return all(pods.probe(pod, name) == status for pod in pods.running for name, status in expected.items())


def all_ready(pods):
    return all(pods.probe(pod, "readinessProbe") == 200 for pod in pods.running)


def all_serve(pods, token):
    """Whether all pods are ready, have the key, and see exactly one voter for each pod."""
    def serves(pod):
        status, body = get(pods, pod, "/status", token)
        roles = [member["role"] for member in json.loads(body)["cluster"]["members"]] if status == 200 else []
        return roles == ["voter"] * len(pods.running) and get(pods, pod, "/v1/kv/color", token) == (200, b"blue")

    return all_ready(pods) and all(map(serves, pods.running))


def form(pods, replicas):
    """Returns an admin token."""
    for pod in range(1, replicas):
        pods.start(pod)
    expect_soon("pods that wait for another one are alive and get no traffic", lambda: all_wait(pods))
    pods.start(0)
    expect_soon("the pods form a cluster", lambda: all_ready(pods))
    expect_soon("a request without a token is refused", lambda: get(pods, 0, "/v1/kv/color", None)[0] == 401)
    health = {"scheme": "HTTPS", "port": "etcd", "path": "/health"}
    expect_soon("the etcd port is healthy", lambda: all(pods.get(pod, health)[0] == 200 for pod in pods.running))
    token = pods.vaultdb(0, "token", "admin", "/data/node")

    def writes():
        pods.vaultdb(0, "put", "color", "blue", f"--endpoints=vaultdb.{NAMESPACE}.svc:11000", f"--token={token}")
        return all_serve(pods, token)

    expect_soon("a client verifies the name of the service and writes", writes)
    return token


def lose_volume(pods, token):
    pods.delete(0)
    pods.delete_volume(0)
    pods.start(0)
    expect_soon("the first pod rejoins after it lost its volume", lambda: all_serve(pods, token))


def change_addresses(pods, token, moved):
    before = {pod: ipaddress.ip_address(pods.address(pod)) for pod in moved}
    for pod in moved:
        pods.delete(pod)
    if pods.running:
        expect_soon("a pod without a quorum is alive and gets no traffic", lambda: all_wait(pods))
    # Docker assigns the lowest free address, so each pod gets that of another one.
    first, *others = sorted(moved, key=before.get)
    for pod in [*others, first]:
        pods.start(pod)
        assert pods.address(pod) != str(before[pod]), f"pod {pod} kept its address"
    expect_soon(f"{len(moved)} pods rejoin with other IP addresses", lambda: all_serve(pods, token))


def main(manifest, image):
    with open(manifest, encoding="utf-8") as file:
        objects = {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(file)}
    stateful_set = objects["StatefulSet", "vaultdb"]
    spec = stateful_set["spec"]
    peers = objects["Service", spec["serviceName"]]["spec"]
    # Docker starts containers and resolves their names before they are ready. Kubernetes does so only with these.
    assert spec["podManagementPolicy"] == "Parallel" and peers["publishNotReadyAddresses"] and peers["clusterIP"] == "None"
    assert peers["selector"] == objects["Service", "vaultdb"]["spec"]["selector"] == spec["template"]["metadata"]["labels"]
    with Pods(stateful_set, image) as pods:
        token = form(pods, spec["replicas"])
        lose_volume(pods, token)
        change_addresses(pods, token, [1, 2])
        change_addresses(pods, token, list(pods.running))
        pods.start(spec["replicas"])
        expect_soon("an additional pod joins", lambda: all_serve(pods, token))


if __name__ == "__main__":
    main(*sys.argv[1:])
