"""Nodes of VaultDB in Docker containers with a memory limit, which includes their page cache.

The image is empty. A container has this machine's network, and its libraries read-only, so it runs any binary that runs here.
"""

import os
import subprocess
import uuid

import clusters

IMAGE = "vaultdb-bench-empty"
EMPTY_TAR = "\0" * 1024
SYSTEM_PATHS = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/nsswitch.conf"]
DOCKER_SECONDS_MAX = 60


def docker(*arguments: str, stdin: str = "") -> str:
    try:
        done = subprocess.run(["docker", *arguments], input=stdin, capture_output=True, text=True, timeout=DOCKER_SECONDS_MAX, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise clusters.Failed(f"docker {arguments[0]}: {error}") from None
    if done.returncode != 0:
        raise clusters.Failed(f"docker {arguments[0]}: {done.stderr.strip()}")
    return done.stdout.strip()


class Container:
    """Has what `clusters.Cluster` uses of a process."""

    def __init__(self, flags: list[str], command: list[str], log: str) -> None:
        self.name = f"vaultdb-bench-{uuid.uuid4().hex}"
        self.removed = False
        docker("create", "--name", self.name, *flags, IMAGE, *command)
        try:
            with open(log, "ab") as file:
                self.client = subprocess.Popen(["docker", "start", "--attach", self.name], stdout=file, stderr=file)
            clusters.wait_until("the container starts", DOCKER_SECONDS_MAX, lambda: self.state("Status") != "created")
        except BaseException:
            self.kill()
            raise

    def state(self, field: str) -> str:
        return docker("inspect", "--format", f"{{{{.State.{field}}}}}", self.name)

    @property
    def pid(self) -> int:
        return int(self.state("Pid"))

    @property
    def returncode(self) -> int | None:
        return self.client.returncode

    def poll(self) -> int | None:
        return self.client.poll()

    def wait(self, timeout: float) -> int:
        return self.client.wait(timeout)

    def kill(self) -> None:
        """With SIGKILL."""
        if not self.removed:
            docker("rm", "--force", self.name)
            self.removed = True


class LimitedVaultDb(clusters.VaultDbAsEtcd):
    def __init__(self, binary: str, directory: str, memory_mib: int) -> None:
        super().__init__(os.path.realpath(binary), 1, os.path.realpath(directory))
        self.limit = f"{memory_mib}m"
        if not docker("images", "--quiet", IMAGE):
            docker("import", "-", IMAGE, stdin=EMPTY_TAR)

    def spawn(self, node: int) -> Container:
        read_only = [f"--volume={path}:{path}:ro" for path in (*SYSTEM_PATHS, self.binary) if os.path.exists(path)]
        flags = [
            "--network=host", f"--memory={self.limit}", f"--memory-swap={self.limit}", f"--user={os.getuid()}:{os.getgid()}",
            f"--volume={self.directory}:{self.directory}", *read_only,
        ]
        return Container(flags, self.command(node), self.log(node))
