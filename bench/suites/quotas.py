"""Limits the processor time of processes with control groups, version 2 or 1.

Removes every group that it creates. Moves only the processes that it is given.
"""

import os
import subprocess
import sys
import time

REMOVE_SECONDS_MAX = 5
# Short, so that a node that has used up its quota waits for milliseconds only. The kernel accepts no quota below 1 ms.
PERIOD_US = 10_000
QUOTA_US_MIN = 1_000


class Unavailable(Exception):
    """Why this machine has no usable control groups: one sentence."""


def _mounts():
    """(mount point, type, options) of every mounted control group hierarchy."""
    with open("/proc/self/mounts", encoding="utf-8") as mounts:
        for line in mounts:
            _, where, kind, options, *_ = line.split()
            if kind in ("cgroup", "cgroup2"):
                yield where, kind, options.split(",")


def _own(controller):
    """Path of this process within a hierarchy; `controller` is "" for version 2."""
    with open("/proc/self/cgroup", encoding="utf-8") as lines:
        for line in lines:
            _, controllers, path = line.strip().split(":", 2)
            if controller in controllers.split(","):
                return path
    return "/"


def _write(directory, name, text):
    with open(os.path.join(directory, name), "w", encoding="ascii") as file:
        file.write(text)


def _read(directory, name):
    with open(os.path.join(directory, name), encoding="ascii") as file:
        return file.read()


class Quotas:
    """A context manager: leaving the block removes all groups."""

    def __init__(self):
        self.version = 2
        self.parent = None
        self.enabled_at = None
        self.groups = []
        self.prefix = f"vaultdb-bench-{os.getpid()}"

    def __enter__(self):
        reasons = []
        try:
            for where, kind, options in _mounts():
                if kind == "cgroup2":
                    self.version = 2
                    reasons += self._try_version_2(where)
                elif "cpu" in options:
                    self.version = 1
                    reasons += self._try_parents(where, _own("cpu"), self._probe)
                if self.parent:
                    return self
        except BaseException:
            self.__exit__()
            raise
        reason = "; ".join(reasons) or "no control group hierarchy is mounted"
        raise Unavailable(f"this machine has no writable control group for processor time ({reason})")

    def _try_version_2(self, where):
        if "cpu" not in _read(where, "cgroup.controllers").split():
            return [f"{where} (version 2) has no cpu controller"]
        return self._try_parents(where, _own(""), self._probe_version_2)

    def _try_parents(self, where, path, probe):
        """Tries this process's own group first, then its parents."""
        reasons = []
        while True:
            parent = os.path.join(where, path.lstrip("/"))
            try:
                probe(parent)
                self.parent = parent
                return []
            except OSError as error:
                reasons.append(f"{parent} (version {self.version}): {error.strerror}")
            if path in ("/", ""):
                return reasons[-1:]
            path = os.path.dirname(path)

    def _probe_version_2(self, parent):
        if "cpu" not in _read(parent, "cgroup.subtree_control").split():
            _write(parent, "cgroup.subtree_control", "+cpu")
            self.enabled_at = parent
        self._probe(parent)

    def _probe(self, parent):
        """Tries every needed operation once, on a process started for that."""
        group = Group(self, os.path.join(parent, f"{self.prefix}-probe"))
        process = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
        try:
            os.mkdir(group.directory)
            group.limit(0.5)
            group.take(process.pid)
        finally:
            process.kill()
            process.wait()
            process.stdin.close()
            group.remove()

    def group(self, name):
        group = Group(self, os.path.join(self.parent, f"{self.prefix}-{name}"))
        os.mkdir(group.directory)
        self.groups.append(group)
        return group

    def remove(self, group):
        group.remove()
        self.groups.remove(group)

    def __exit__(self, *_):
        for group in list(self.groups):
            self.remove(group)
        if self.enabled_at:
            try:
                _write(self.enabled_at, "cgroup.subtree_control", "-cpu")
            except OSError as error:
                print(f"{self.enabled_at}: the cpu controller stays enabled: {error.strerror}", file=sys.stderr)
            self.enabled_at = None

    def __str__(self):
        return f"control groups version {self.version}"


class Group:
    def __init__(self, quotas, directory):
        self.version = quotas.version
        self.directory = directory

    def take(self, pid):
        """Moves a process with all its threads into this group."""
        _write(self.directory, "cgroup.procs", str(pid))

    def limit(self, share):
        """`share`: of one processor."""
        quota = max(round(share * PERIOD_US), QUOTA_US_MIN)
        if self.version == 2:
            _write(self.directory, "cpu.max", f"{quota} {PERIOD_US}")
            return
        _write(self.directory, "cpu.cfs_period_us", str(PERIOD_US))
        _write(self.directory, "cpu.cfs_quota_us", str(quota))

    def throttled_periods(self):
        """(periods in which the group used up its quota, all periods in which it ran) so far."""
        fields = dict(line.split() for line in _read(self.directory, "cpu.stat").splitlines())
        return int(fields.get("nr_throttled", 0)), int(fields.get("nr_periods", 0))

    def remove(self):
        # The group stays busy for a moment after its last process has ended.
        deadline = time.monotonic() + REMOVE_SECONDS_MAX
        while os.path.isdir(self.directory):
            try:
                os.rmdir(self.directory)
            except OSError as error:
                if time.monotonic() >= deadline:
                    print(f"{self.directory} could not be removed: {error.strerror}", file=sys.stderr)
                    return
                time.sleep(0.05)
