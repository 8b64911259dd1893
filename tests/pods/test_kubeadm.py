"""kubeadm runs the image that takes the place of etcd's. Nothing else differs from a cluster on etcd."""

import ssl

import pages
import programs
import pytest

import images
import kubeadm
import pod_network
import paths
from witness import Witness

SECTIONS = pages.sections(paths.ROOT / "docs/etcd/etcd-mode.md")
PKI = "/etc/kubernetes/pki/etcd"


@pytest.fixture
def cluster(request, tmp_path):
    with kubeadm.start(pod_network.IPV4, tmp_path, request.param) as started:
        yield started


def witness_of(machine):
    tls = ssl.create_default_context(cafile=machine.path(f"{PKI}/ca.crt"))
    tls.load_cert_chain(machine.path(f"{PKI}/healthcheck-client.crt"), machine.path(f"{PKI}/healthcheck-client.key"))
    return Witness(machine.address, machine.address, tls)


def voters(witness):
    members = witness.insist("cluster/member/list", linearizable=True)["members"]
    return sorted(member.get("name", "") for member in members if not member.get("isLearner"))


def run_pod(cluster, name):
    cluster.kubectl("run", name, f"--image={images.PAUSE.name}", f'--overrides={{"spec": {{"nodeName": "{cluster.first.name}"}}}}')
    cluster.kubectl("wait", f"pod/{name}", "--for=condition=Ready", f"--timeout={programs.WAIT_SECONDS_MAX - 10}s")


@pytest.mark.parametrize("cluster", [images.VAULTDB_AS_ETCD], indirect=True, ids=[""])
def test_members_join_and_one_is_reset(cluster):
    witness = witness_of(cluster.first)
    run_pod(cluster, "before")
    with witness.during("kubeadm adds two members"):
        second, third = cluster.join(), cluster.join()
    assert voters(witness) == ["machine1", "machine2", "machine3"]
    with witness.during("kubeadm resets a member"):
        second.output("kubeadm", "reset", "--force")
    assert voters(witness) == ["machine1", "machine3"]
    witness.address = third.address
    witness.name = third.address
    witness.check()
    run_pod(cluster, "after")
    assert [machine.running_images("etcd") for machine in (cluster.first, third)] == [[images.VAULTDB_AS_ETCD.name]] * 2


@pytest.mark.parametrize("cluster", [images.ETCD], indirect=True, ids=[""])
def test_a_cluster_moves_to_vaultdb_and_back(cluster):
    def versions():
        """Of the objects that no controller changes by itself."""
        found = cluster.get("namespaces,configmaps,serviceaccounts,clusterroles,clusterrolebindings", "--all-namespaces")["items"]
        return {each["metadata"]["uid"]: int(each["metadata"]["resourceVersion"]) for each in found}

    def move(title, image):
        cluster.kubectl("create", "configmap", f"before-{len(versions())}")
        before = versions()
        replacements = {f"REGISTRY/vaultdb/etcd:{images.VERSION}": images.VAULTDB_AS_ETCD.name}
        replacements |= {"registry.k8s.io/etcd:3.6.5-0": images.ETCD.name, "10.0.0.1": machine.address, "cp1": machine.name}
        machine.output("bash", "-e", "-c", pages.code(SECTIONS[title], "bash", replacements))
        programs.wait_until("the API server is ready", lambda: machine.run("kubectl", "get", "--raw=/readyz").returncode == 0)
        assert [name.removeprefix("docker.io/") for name in machine.running_images("etcd")] == [image.name]
        assert versions() == before
        run_pod(cluster, f"after-{len(before)}")
        assert int(cluster.get(f"pod/after-{len(before)}")["metadata"]["resourceVersion"]) > max(before.values())

    machine = cluster.first
    machine.load(images.VAULTDB_AS_ETCD)
    run_pod(cluster, "first")
    rehearsal = pages.code(SECTIONS["Rehearse under kubeadm"], "bash", {})
    assert machine.output("bash", "-c", rehearsal).endswith("Result: go\n")
    move("Move a kubeadm cluster", images.VAULTDB_AS_ETCD)
    move("Move a kubeadm cluster back", images.ETCD)
