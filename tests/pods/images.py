"""Container images made of this computer's programs, so that nothing is pulled."""

import dataclasses
import hashlib
import io
import json
import os
import platform
import re
import shutil
import tarfile
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

import programs

import paths

PROGRAMS_DIRECTORY = "usr/local/bin"
CHUNK_BYTES = 1 << 20


def add(archive: tarfile.TarFile, name: str, content: IO[bytes]) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = content.seek(0, io.SEEK_END), 0o755
    content.seek(0)
    archive.addfile(entry, content)


@dataclasses.dataclass(frozen=True)
class Image:
    name: str
    # By their names in PATH.
    programs: Mapping[str, Path]
    config: Mapping[str, Any] = dataclasses.field(default_factory=dict)

    def write_layer(self, layer: IO[bytes]) -> str:
        """Returns its digest."""
        files = {f"{PROGRAMS_DIRECTORY}/{name}": path for name, path in self.programs.items()}
        # Kubernetes' programs need the loader, which ldd lists only for programs with libraries, such as a shell.
        libraries = re.findall(r"\s(/\S+) \(0x", programs.run("ldd", "/bin/sh", *self.programs.values()).stdout)
        with tarfile.open(fileobj=layer, mode="w") as archive:
            for name, path in (files | {path[1:]: Path(path) for path in libraries}).items():
                with path.open("rb") as content:
                    add(archive, name, content)
        layer.seek(0)
        digest = hashlib.sha256()
        while chunk := layer.read(CHUNK_BYTES):
            digest.update(chunk)
        return f"sha256:{digest.hexdigest()}"

    def save(self, path: Path) -> Path:
        """In the format of `docker save`."""
        with tempfile.TemporaryFile(dir=path.parent) as layer, tarfile.open(path, "w") as archive:
            config = {
                "os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
                "config": {"Env": [f"PATH=/{PROGRAMS_DIRECTORY}"], **self.config},
                "rootfs": {"type": "layers", "diff_ids": [self.write_layer(layer)]},
            }
            manifest = [{"Config": "config.json", "RepoTags": [self.name], "Layers": ["layer.tar"]}]
            add(archive, "layer.tar", layer)
            for name, content in (("config.json", config), ("manifest.json", manifest)):
                add(archive, name, io.BytesIO(json.dumps(content).encode()))
        return path


class ShippedEtcdImage(Image):
    """The one of `make dist`."""

    def save(self, path: Path) -> Path:
        programs.output(paths.ROOT / "scripts/etcd-image.sh", paths.VAULTDB, self.name, path, env=os.environ)
        return path


def of_system(*names: str) -> dict[str, Path]:
    return {name: Path(shutil.which(name)) for name in names}


def version_of(*command: Any) -> str:
    return re.search(r"\d+\.\d+\.\d+", programs.output(*command))[0]


VERSION = version_of(paths.VAULTDB, "--version")
KUBERNETES_VERSION = "v" + version_of(paths.PROGRAMS / "kubeadm", "version", "--output=short")
KUBERNETES_REPOSITORY = "kubernetes"

PAUSE = Image(f"{KUBERNETES_REPOSITORY}/pause:local", of_system("sleep"), {"User": "65535:65535", "Entrypoint": ["sleep", "infinity"]})
CONTROL_PLANE = [
    Image(f"{KUBERNETES_REPOSITORY}/{name}:{KUBERNETES_VERSION}", {name: paths.PROGRAMS / name})
    for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
]
ETCD = Image(f"{KUBERNETES_REPOSITORY}/etcd:{version_of(paths.ETCD / 'etcd', '--version')}", {"etcd": paths.ETCD / "etcd"})
# Its name is that of no image which the computer's Docker may have.
VAULTDB_AS_ETCD = ShippedEtcdImage(f"localhost/test-{os.getpid()}/etcd:{VERSION}", {})
# As the Dockerfile's, with only those of Debian's programs that the chart and its page use.
VAULTDB = Image(
    f"vaultdb:{VERSION}", {"vaultdb": paths.VAULTDB} | of_system("cat", "sleep"), {"User": "10001:10001", "Entrypoint": ["vaultdb"]}
)
