"""The chart in a cluster that has no IPv4 addresses."""

import pytest

import images
import kubeadm
import pod_network
from release import Release


@pytest.fixture
def cluster(tmp_path):
    with kubeadm.start(pod_network.IPV6, tmp_path, images.ETCD) as started:
        yield started


def test_the_pods_form_a_cluster_and_replace_one(cluster):
    release = Release(cluster, "--set=ipv6=true")
    with release.witness.during("a pod restarts, on IPv6"):
        cluster.kubectl("delete", "pod/vaultdb-0")
        release.wait_for_voters(3)
