"""Creates and removes control groups, which limit the memory of processes as a container does (cgroups(7))."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import programs

SUBTREE_CONTROL = "cgroup.subtree_control"
LIMIT_OF_VERSION_1 = "memory.limit_in_bytes"


def own_cgroups() -> Iterator[Path]:
    """Yields the directory of this process in each hierarchy."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        for _, target, kind, options, *_ in mounts:
            if (kind == "cgroup" and controllers.split(",")[0] in options.split(",")) or (kind == "cgroup2" and not controllers):
                yield Path(target + path)


def remove_cgroup(cgroup: Path) -> bool:
    """Returns False while a process in the group is still exiting."""
    with contextlib.suppress(OSError):
        for directory, *_ in os.walk(cgroup, topdown=False):
            os.rmdir(directory)
    return not cgroup.exists()


def can_limit_children(cgroup: Path) -> bool:
    control = cgroup / SUBTREE_CONTROL
    return "memory" in control.read_text().split() if control.exists() else (cgroup / LIMIT_OF_VERSION_1).exists()


@contextlib.contextmanager
def memory_group() -> Iterator[Path | None]:
    """Yields a new group in which `limit_memory` can create others, or None if this user cannot create one."""
    # In version 2, a group that has processes cannot limit its children. The new group is then its sibling.
    candidates = (group for own in own_cgroups() for group in (own, own.parent))
    parent = next(filter(can_limit_children, candidates), None)
    if not parent or not os.access(parent, os.W_OK):
        yield None
        return
    group = parent / f"vaultdb-{os.getpid()}"
    group.mkdir()
    try:
        if not can_limit_children(group):
            (group / SUBTREE_CONTROL).write_text("+memory")
        yield group
    finally:
        programs.wait_until(f"{group} is removed", lambda: remove_cgroup(group))


def limit_memory(group: Path, mib: int) -> list[str]:
    """Creates a group with this much memory and no swap. Returns the prefix that runs a command in it."""
    group.mkdir(exist_ok=True)
    limits = {LIMIT_OF_VERSION_1: mib << 20, "memory.memsw.limit_in_bytes": mib << 20, "memory.max": mib << 20, "memory.swap.max": 0}
    for name, limit in limits.items():
        if (group / name).exists():
            (group / name).write_text(str(limit))
    return ["/bin/sh", "-c", 'echo 0 >"$0" && exec "$@"', str(group / "cgroup.procs")]
