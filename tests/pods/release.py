"""VaultDB in the pods of a cluster, operated with the commands of docs/operate/kubernetes.md."""

import re
import ssl
import subprocess
from collections.abc import Mapping
from typing import Any

import pages
import programs

import images
import paths
from kubeadm import Cluster
from witness import Witness

CHART = paths.ROOT / "deploy/helm/vaultdb"
SECTIONS = pages.sections(paths.ROOT / "docs/operate/kubernetes.md")
SERVICE = "vaultdb.default.svc.cluster.local"
# A volume that was released is not bound again, so there must be enough for all tests.
VOLUMES = 24


def create_volumes(cluster: Cluster) -> None:
    """Of the kind `local`, which belongs to root until the kubelet applies fsGroup."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    created = [{
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "local", "annotations": default},
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
    }]
    first = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [cluster.first.name]}]}
    for number in range(VOLUMES):
        path = f"/var/lib/volumes/{number}"
        cluster.first.path(path).mkdir(parents=True)
        created.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"local-{number}"}, "spec": {
            "storageClassName": "local", "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [first]}},
        }})
    cluster.create(*created)


class Release:
    def __init__(self, cluster: Cluster, *flags: str) -> None:
        """Installs the chart in a namespace that admits only pods of Kubernetes' strictest standard."""
        self.cluster, self.machine = cluster, cluster.first
        self.machine.load(images.VAULTDB)
        (self.machine.directory / "deploy").symlink_to(paths.ROOT / "deploy")
        create_volumes(cluster)
        cluster.kubectl("label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted")
        self.machine.output("helm", "install", "vaultdb", CHART, *flags)
        self.wait_for_voters(3)
        tls = ssl.create_default_context(cafile=self.machine.directory / "ca.pem")
        self.witness = Witness("", SERVICE, tls, self.vaultdb("token", "create", "witness", "--write-all").strip())
        self.find_service()
        programs.wait_until("a first write", self.witness.write)

    def find_service(self) -> None:
        self.witness.address = self.cluster.get("service/vaultdb")["spec"]["clusterIP"]

    def sign_in(self) -> None:
        (self.machine.directory / "ca.pem").write_text(self.cluster.kubectl("exec", "vaultdb-0", "--", "cat", "/data/node/ca.pem"))
        token = self.cluster.kubectl("exec", "vaultdb-0", "--", "vaultdb", "token", "admin", "/data/node").strip()
        self.machine.variables |= {"VAULTDB_TLS_CA": "ca.pem", "VAULTDB_TOKEN": token, "VAULTDB_ENDPOINTS": f"{SERVICE}:11000"}

    def vaultdb(self, *arguments: str) -> str:
        return self.machine.output("vaultdb", *arguments, "--timeout=60s")

    def archived_revision(self) -> int:
        status = self.machine.run("vaultdb", "status", "--output=json").stdout
        return max(map(int, re.findall(r'"backup": *{[^}]*"revision": *(\d+)', status)), default=0)

    def try_upgrade(self, *values: str) -> subprocess.CompletedProcess[str]:
        return self.machine.run("helm", "upgrade", "vaultdb", CHART, "--reuse-values", *(f"--set={value}" for value in values))

    def upgrade(self, *values: str) -> None:
        programs.succeeded(self.try_upgrade(*values))

    def follow_page(self, title: str, replacements: Mapping[str, str] | None = None) -> None:
        self.machine.output("bash", "-e", "-o", "pipefail", "-c", pages.code(SECTIONS[title], "bash", replacements or {}))

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in self.cluster.get("pods", "--selector=app.kubernetes.io/name=vaultdb")["items"]}

    def identities(self) -> set[str]:
        """Of the pods that are not being deleted."""
        return {pod["metadata"]["uid"] for pod in self.pods().values() if "deletionTimestamp" not in pod["metadata"]}

    def in_service(self) -> set[str]:
        """The pods that get requests of clients."""
        slices = self.cluster.get("endpointslices", "--selector=kubernetes.io/service-name=vaultdb")["items"]
        return {each["targetRef"]["name"] for part in slices for each in part["endpoints"] or [] if each["conditions"]["ready"]}

    def wait_for_voters(self, count: int) -> None:
        """Until there are so many pods, all are up to date and in the Service, and they are the members."""
        names = [f"vaultdb-{number}" for number in range(count)]

        def is_rolled_out() -> bool:
            found = self.cluster.get("statefulset/vaultdb")
            counts = [found["status"].get(name) for name in ("replicas", "updatedReplicas", "availableReplicas")]
            return found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == [count] * 3

        def are_voters() -> bool:
            listed = self.machine.run("vaultdb", "members").stdout.replace(" leader ", " voter ")
            return sorted(re.findall(r"^(vaultdb-\d) +(\w+)", listed, re.MULTILINE)) == [(name, "voter") for name in names]

        programs.wait_until(f"{count} pods are rolled out", lambda: is_rolled_out() and self.in_service() == set(names))
        self.sign_in()
        programs.wait_until(f"the {count} pods are the voters", are_voters)
