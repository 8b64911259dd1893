"""Nodes of VaultDB in Docker containers with a memory limit, which includes their page cache.

The image is empty. A container has this machine's network, and its libraries read-only, so it runs any binary that runs here.
"""

import os

import checks
import clusters
import docker_cli

IMAGE = "vaultdb-bench-empty"
EMPTY_TAR = "\0" * 1024
SYSTEM_PATHS = ["/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/nsswitch.conf"]


class Container:
    """Has what `clusters.Cluster` uses of a process."""

    def __init__(self, name: str, log: str) -> None:
        self.name = name
        self.removed = False
        try:
            self.client = clusters.spawn(["docker", "start", "--attach", name], log, os.environ)
            checks.wait_until(
                "the container starts", clusters.START_SECONDS_MAX, lambda: docker_cli.inspect(name)["State"]["Status"] != "created"
            )
        except BaseException:
            self.kill()
            raise

    @property
    def pid(self) -> int:
        return int(docker_cli.inspect(self.name)["State"]["Pid"])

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
            docker_cli.remove(self.name)
            self.removed = True


class LimitedVaultDb(clusters.VaultDbAsEtcd):
    def __init__(self, binary: str, nodes: int, directory: str, memory_mib: int) -> None:
        super().__init__(os.path.realpath(binary), nodes, os.path.realpath(directory))
        self.memory_mib_max = memory_mib
        if not docker_cli.call("images", "--quiet", IMAGE):
            docker_cli.call("import", "-", IMAGE, stdin=EMPTY_TAR)

    def spawn(self, node: int) -> Container:
        read_only = [f"--volume={path}:{path}:ro" for path in (*SYSTEM_PATHS, self.binary) if os.path.exists(path)]
        flags = [f"--user={os.getuid()}:{os.getgid()}", f"--volume={self.directory}:{self.directory}", *read_only]
        return Container(docker_cli.create_limited("bench", self.memory_mib_max, *flags, IMAGE, *self.command(node)), self.log(node))
