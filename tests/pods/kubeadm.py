"""A Kubernetes cluster that kubeadm sets up. Its first machine runs the control plane and all pods."""

import contextlib
import json
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import programs

import images
from machine import Machine
from pod_network import PodNetwork, Subnets

KUBEADM_API = "kubeadm.k8s.io/v1beta4"
# What the operator copies to a further machine of the control plane.
SHARED_FILES = ["sa.pub", "sa.key"] + [f"{name}.{kind}" for name in ("ca", "front-proxy-ca", "etcd/ca") for kind in ("crt", "key")]
PLUGINS = "/var/lib/kubelet-plugins"
# With the caching of kubeadm's CoreDNS, and without its name server for other domains.
COREFILE = """. {{
    bind {address}
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig /etc/kubernetes/admin.conf kubernetes-admin@kubernetes
        ttl 30
    }}
    template ANY ANY svc {{
        rcode NXDOMAIN
    }}
    cache 30
}}
"""


def flags(**values: str) -> list[dict[str, str]]:
    return [{"name": name.replace("_", "-"), "value": value} for name, value in values.items()]


def registration(machine: Machine) -> dict[str, Any]:
    return {
        "name": machine.name, "taints": [], "imagePullPolicy": "Never", "kubeletExtraArgs": flags(node_ip=machine.address),
        "ignorePreflightErrors": ["SystemVerification", "NumCPU", "Mem"],
    }


def kubelet_settings(dns: str) -> dict[str, Any]:
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs", "clusterDNS": [dns], "resolvConf": "", "volumePluginDir": PLUGINS, "failSwapOn": False,
        # An image that was collected cannot return, and the computer's disk is not the kubelet's to look after.
        "imageGCHighThresholdPercent": 100, "evictionHard": {"memory.available": "100Mi"},
        # With these it needs no CAP_SYS_RESOURCE.
        "oomScoreAdj": 0, "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    }


class Cluster:
    def __init__(self, network: PodNetwork, directory: Path, etcd: images.Image, stack: contextlib.ExitStack) -> None:
        self.network, self.directory, self.etcd, self.stack = network, directory, etcd, stack
        self.machines: list[Machine] = []

    @property
    def first(self) -> Machine:
        return self.machines[0]

    def add_machine(self) -> Machine:
        host = len(self.machines) + 1
        machine = Machine(host, self.network, self.directory / f"machine{host}")
        self.machines.append(machine)
        self.stack.callback(machine.close)
        machine.boot()
        machine.load(images.PAUSE, self.etcd)
        return machine

    def settings(self) -> dict[str, Any]:
        repository, _, tag = self.etcd.name.partition("/etcd:")
        return {
            "apiVersion": KUBEADM_API, "kind": "ClusterConfiguration",
            "kubernetesVersion": images.KUBERNETES_VERSION, "imageRepository": images.KUBERNETES_REPOSITORY,
            "controlPlaneEndpoint": self.network.with_port(self.first.address, 6443),
            "networking": {"serviceSubnet": self.network.services},
            "etcd": {"local": {"imageRepository": repository, "imageTag": tag}},
            # They would exit whenever a busy computer delays the renewal of their lease.
            "controllerManager": {"extraArgs": flags(leader_elect="false", flex_volume_plugin_dir=PLUGINS)},
            "scheduler": {"extraArgs": flags(leader_elect="false")},
            # Further machines run no API server, so their kubelets must use that of the first.
            "featureGates": {"ControlPlaneKubeletLocalMode": False},
        }

    def init(self) -> None:
        machine = self.add_machine()
        machine.load(*images.CONTROL_PLANE)
        own = {
            "apiVersion": KUBEADM_API, "kind": "InitConfiguration", "nodeRegistration": registration(machine),
            "localAPIEndpoint": {"advertiseAddress": machine.address}, "skipPhases": ["addon"],
        }
        machine.write("/etc/kubeadm.yaml", "\n---\n".join(map(json.dumps, [own, self.settings(), kubelet_settings(machine.address)])))
        machine.output("kubeadm", "init", "--config=/etc/kubeadm.yaml")
        self.start_addons()
        programs.wait_until("pods are admitted", lambda: machine.run("kubectl", "get", "serviceaccount/default").returncode == 0)

    def join(self) -> Machine:
        """Adds a machine with a kubelet and a member of etcd, but without the rest of the control plane."""
        machine = self.add_machine()
        for name in SHARED_FILES:
            machine.write(f"/etc/kubernetes/pki/{name}", self.first.path(f"/etc/kubernetes/pki/{name}").read_text())
        token = {"token": self.first.output("kubeadm", "token", "create").strip(), "unsafeSkipCAVerification": True}
        machine.write("/etc/kubeadm.yaml", json.dumps({
            "apiVersion": KUBEADM_API, "kind": "JoinConfiguration", "nodeRegistration": registration(machine),
            "discovery": {"bootstrapToken": token | {"apiServerEndpoint": self.settings()["controlPlaneEndpoint"]}},
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": machine.address}},
            "skipPhases": ["control-plane-prepare/control-plane", "wait-control-plane"],
        }))
        machine.output("kubeadm", "join", "--config=/etc/kubeadm.yaml")
        return machine

    def start_addons(self) -> None:
        """As plain processes. Each 0 keeps kube-proxy from changing a setting of the whole computer."""
        self.first.start(
            "kube-proxy", "kube-proxy", "--kubeconfig=/etc/kubernetes/admin.conf", f"--cluster-cidr={self.network.pods}",
            "--conntrack-max-per-core=0", "--oom-score-adj=0",
        )
        self.first.write("/etc/Corefile", COREFILE.format(address=self.first.address))
        self.first.start("coredns", "coredns", "-conf=/etc/Corefile")

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self.first.output("kubectl", *arguments, stdin=stdin)

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def create(self, *objects: dict[str, Any]) -> None:
        self.kubectl("create", "--filename=-", stdin="\n".join(map(json.dumps, objects)))

    def log_tails(self) -> str:
        return "\n".join(machine.log_tails() for machine in self.machines)


@contextlib.contextmanager
def start(subnets: Subnets, directory: Path, etcd: images.Image) -> Iterator[Cluster]:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(PodNetwork(subnets)))
        cluster = Cluster(network, directory, etcd, stack)
        try:
            cluster.init()
        except Exception:
            print(cluster.log_tails())
            raise
        yield cluster
