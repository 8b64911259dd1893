"""A machine for a kubelet: namespaces and cgroups of its own, with containerd. `close` leaves only its directory behind."""

import json
import os
import select
import shutil
import subprocess
from pathlib import Path
from typing import Any

import programs
from cgroups import own_cgroups, remove_cgroup
from nodes import Node, log_tail

import images
import paths
from pod_network import PodNetwork

NAMESPACES = ["--net", "--mount", "--cgroup", "--uts", "--ipc", "--pid"]
# All that a machine finds of the computer's programs. Not systemctl or modprobe, which kubeadm and the kubelet would call.
SYSTEM_PROGRAMS = """
    bash cat cp containerd containerd-shim-runc-v2 ctr ip ip6tables ip6tables-restore ip6tables-save iptables iptables-restore
    iptables-save losetup mount mv nsenter openssl pgrep runc sed sleep tee umount
""".split()
# By default, a cgroup gets as much processor time as one thread outside it.
CPU_SHARES = 4096
CONTAINERD = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {{bin_dir = "{cni}", conf_dir = "/etc/cni/pods"}}
"""


class Machine:
    def __init__(self, host: int, network: PodNetwork, directory: Path) -> None:
        self.number = host
        self.name, self.address, self.network, self.directory = f"machine{host}", network.address(host), network, directory
        self.variables = programs.environment(directory) | {
            "PATH": f"{directory}/bin", "TMPDIR": f"{directory}/tmp", "KUBECONFIG": "/etc/kubernetes/admin.conf",
        }
        self.cgroups: list[Path] = []
        self.servers: list[Node] = []
        self.init: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        self.link_programs()
        self.create_cgroups()
        boot = [paths.HERE / "boot.sh", self.name, self.directory]
        self.init = subprocess.Popen(
            self.in_cgroups("unshare", *NAMESPACES, "--kill-child", "--mount-proc", *boot),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True,
        )
        assert select.select([self.init.stdout], [], [], programs.WAIT_SECONDS_MAX)[0] and self.init.stdout.readline() == b"booted\n"
        self.connect()
        self.start_containerd()
        self.start("kubelet", "bash", paths.HERE / "kubelet.sh")

    def close(self) -> None:
        """The end of process 1 ends all others, and with them go the mounts and the network."""
        if self.init:
            self.init.communicate(timeout=programs.WAIT_SECONDS_MAX)
        for server in self.servers:
            server.wait_exit(programs.WAIT_SECONDS_MAX)
        programs.wait_until("the cgroups are removed", lambda: all(map(remove_cgroup, self.cgroups)))
        self.network.remove_port(self.number)

    def link_programs(self) -> None:
        found = [Path(path) for path in map(shutil.which, SYSTEM_PROGRAMS) if path]
        found += [paths.PROGRAMS / name for name in ("kubeadm", "kubectl", "helm")]
        found += [paths.KUBELET / name for name in ("kubelet", "kube-proxy", "coredns")]
        found += [paths.ETCD / name for name in ("etcdctl", "etcdutl")]
        (self.directory / "bin").mkdir(parents=True)
        for name, path in ({path.name: path for path in found} | {"vaultdb": paths.VAULTDB}).items():
            (self.directory / "bin" / name).symlink_to(path)

    def create_cgroups(self) -> None:
        for parent in own_cgroups():
            cgroup = parent / f"vaultdb-{os.getpid()}-{self.name}"
            cgroup.mkdir()
            self.cgroups.append(cgroup)
            for name in ("cpuset.cpus", "cpuset.mems"):
                if (cgroup / name).exists():
                    (cgroup / name).write_text((parent / name).read_text())
            if (cgroup / "cpu.shares").exists():
                (cgroup / "cpu.shares").write_text(str(CPU_SHARES))

    def connect(self) -> None:
        self.network.connect(self.number, self.pid)
        for setting in ("ipv4/ip_forward", "bridge/bridge-nf-call-iptables"):
            self.write(f"/proc/sys/net/{setting}", "1")
        if self.network.is_ipv6:
            for setting in ("ipv6/conf/all/forwarding", "bridge/bridge-nf-call-ip6tables"):
                self.write(f"/proc/sys/net/{setting}", "1")
        # The computer's file may be a link to somewhere else.
        self.write("/etc/resolv.new", f"nameserver {self.address}\n")
        self.output("mv", "/etc/resolv.new", "/etc/resolv.conf")

    def start_containerd(self) -> None:
        routes = [{"dst": "::/0" if self.network.is_ipv6 else "0.0.0.0/0"}]
        addresses = {"type": "host-local", "subnet": self.network.pods, "routes": routes}
        bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True, "ipam": addresses}
        self.write("/etc/cni/pods/pods.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))
        self.write("/etc/containerd/config.toml", CONTAINERD.format(pause=images.PAUSE.name, cni=paths.CNI))
        self.start("containerd", "containerd")
        programs.wait_until("containerd answers", lambda: self.run("ctr", "version").returncode == 0)

    @property
    def pid(self) -> int:
        """Of process 1, as the tests see it."""
        return int(Path(f"/proc/{self.init.pid}/task/{self.init.pid}/children").read_text())

    def path(self, path: str) -> Path:
        """Where the tests find a file of the machine."""
        return Path(f"/proc/{self.pid}/root{path}")

    def write(self, path: str, text: str) -> None:
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        programs.succeeded(self.run("tee", path, stdin=text))

    def in_cgroups(self, *command: Any) -> list[str]:
        join = "".join(f"echo $$ >'{cgroup}/cgroup.procs' && " for cgroup in self.cgroups)
        return ["/bin/sh", "-c", join + 'exec "$@"', "sh", *map(str, command)]

    def inside(self, *command: Any) -> list[str]:
        return self.in_cgroups("nsenter", f"--target={self.pid}", *NAMESPACES, f"--wdns={self.directory}", *command)

    def run(self, *command: Any, stdin: str = "") -> subprocess.CompletedProcess[str]:
        done = programs.run(*self.inside(*command), stdin=stdin, env=self.variables)
        done.args = [self.name, *command]
        return done

    def output(self, *command: Any, stdin: str = "") -> str:
        return programs.succeeded(self.run(*command, stdin=stdin))

    def start(self, name: str, *command: Any) -> None:
        """A server that runs as long as the machine."""
        self.servers.append(Node(self.inside(*command), self.directory / f"{name}.log", env=self.variables, cwd=Path.cwd()).start())

    def load(self, *loaded: images.Image) -> None:
        for image in loaded:
            archive = image.save(self.directory / "image.tar")
            self.output("ctr", "--namespace=k8s.io", "images", "import", archive)
            archive.unlink()

    def running_images(self, container: str) -> list[str]:
        """Those of the running containers with this name."""
        ctr = ["ctr", "--namespace=k8s.io"]
        listed = self.output(*ctr, "containers", "list", f'labels."io.kubernetes.container.name"=={container}').splitlines()[1:]
        running = self.output(*ctr, "tasks", "list", "--quiet").split()
        return [image for identity, image, *_ in map(str.split, listed) if identity in running]

    def log_tails(self) -> str:
        return "\n".join(map(log_tail, sorted([*self.directory.glob("*.log"), *self.directory.glob("var/log/pods/*/*/*.log")])))
