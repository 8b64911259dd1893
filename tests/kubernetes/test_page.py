"""The commands in docs/etcd/kubernetes.md succeed and print what the page says."""

import json
import os
import secrets
import shlex

import control_plane
import networks
import pages
import programs
import pytest

import paths

SECTIONS = pages.sections(paths.ROOT / "docs/etcd/kubernetes.md")
MACHINES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
# Checks of the machine, on which no Kubernetes node is set up.
NOT_ABOUT_THE_STORE = [
    "NumCPU", "Mem", "Swap", "CRI", "SystemVerification", "KubeletVersion", "Service-Kubelet",
    "FileContent--proc-sys-net-ipv4-ip_forward", *(f"FileExisting-{name}" for name in ("losetup", "mount", "cp")),
]


@pytest.fixture
def home(tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/vaultdb").symlink_to(paths.VAULTDB)
    for name in ("kube-apiserver", "kubectl"):
        (tmp_path / "bin" / name).symlink_to(paths.PROGRAMS / name)
    return tmp_path


def shell(section, paths, home):
    environment = programs.environment(home) | {"PATH": f"{home}/bin:{os.environ['PATH']}"}
    return pages.run(section, paths, home, environment, control_plane.START_SECONDS_MAX)


def test_every_section_with_commands_is_run():
    assert set(SECTIONS) == {"Try it on one machine", "Set up a cluster with kubeadm"}


def test_one_machine(home):
    with shell(SECTIONS["Try it on one machine"], {}, home):
        pass


def confine_kubeadm(home):
    """It finds no program of this machine, and no container runtime. Returns the part of its configuration for that."""
    (home / "bin/kubeadm").write_text(
        f'#!/bin/sh\nPATH=/nonexistent KUBEADM_INIT_DRYRUN_DIR="$HOME" exec {shlex.quote(str(paths.PROGRAMS / "kubeadm"))} "$@"\n'
    )
    (home / "bin/kubeadm").chmod(0o755)
    return "---\n" + json.dumps({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": control_plane.ADDRESS},
        "nodeRegistration": {
            "name": "localhost", "criSocket": f"unix://{home}/none.sock", "imagePullPolicy": "Never",
            "ignorePreflightErrors": NOT_ABOUT_THE_STORE,
        },
    })


def test_kubeadm_accepts_the_cluster(home):
    section, replacements = SECTIONS["Set up a cluster with kubeadm"], {"/etc/kubernetes": f"{home}/kubernetes"}
    for address in MACHINES:
        networks.ip(f"address replace {address}/32 dev lo")
    (home / "cluster-secret").write_text(secrets.token_hex(32))
    (home / "kubeadm.yaml").write_text(pages.code(section, "yaml", replacements) + confine_kubeadm(home))
    with shell(section, replacements, home) as printed:
        assert not [line for line in printed if "ExternalEtcd" in line]
        # The check of the store is not among those that are ignored.
        key = home / "kubernetes/pki/vaultdb/key.pem"
        key.write_text("")
        refused = programs.run(home / "bin/kubeadm", "init", "phase", "preflight", "--dry-run", "--config=kubeadm.yaml", cwd=home)
        assert refused.returncode != 0 and "ERROR ExternalEtcdVersion" in refused.stderr
