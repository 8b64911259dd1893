"""The kinds of files in a data directory, and the ways to damage one."""

import os
import stat
import time

# The promises of a voter are in these files. A majority that has lost them needs an operator.
VITAL_FILES = ("identity", "last-segment")


def used(path):
    """The rest of a log segment is zeros."""
    return len(path.read_bytes().rstrip(b"\0"))


def segments(directory):
    return [path for path in sorted(directory.glob("wal/*.seg")) if used(path)]


def tables(directory):
    return sorted(directory.glob("rocksdb/*/*.sst"), key=lambda path: path.stat().st_size)


def named(pattern):
    return lambda directory: max(directory.glob(pattern))


FILES = {
    "identity": named("identity.json"),
    "members": named("members.json"),
    "end-mark": named("end-of-log"),
    "old-segment": lambda directory: segments(directory)[-2],
    "last-segment": lambda directory: segments(directory)[-1],
    "table": lambda directory: tables(directory)[-1],
    "manifest": named("rocksdb/*/MANIFEST-*"),
    "current": named("rocksdb/*/CURRENT"),
    "generation": named("rocksdb/CURRENT-GENERATION"),
    "snapshot": named("snapshots/[0-9]*/MANIFEST-*"),
}


def overwrite(path, offset, data):
    """Like a disk, it leaves the size and the time of the file alone."""
    before = path.stat()
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def flip(path, _):
    offset = used(path) // 2
    overwrite(path, offset, bytes([path.read_bytes()[offset] ^ 4]))


def zero(path, _):
    end = used(path)
    overwrite(path, end // 2, bytes(end - end // 2))


# Each gets the file, and the content that the file of its kind had before the last start.
WAYS = {
    "flipped": flip,
    "shortened": lambda path, _: os.truncate(path, used(path) // 2),
    "zeroed": zero,
    "deleted": lambda path, _: path.unlink(),
    "older": lambda path, older: path.write_bytes(older),
    # See scripts/lib/faulty_disk.c.
    "eio": lambda path, _: path.chmod(path.stat().st_mode | stat.S_ISVTX),
}


def older_content(kind, directory):
    """A table never changes, so another one stands for what its blocks held before."""
    return (tables(directory)[-2] if kind == "table" else FILES[kind](directory)).read_bytes()


class Scrubs:
    """Tells when a node must have found the damage that it has now."""

    def __init__(self, node):
        self.node = node
        self.since = time.time()
        self.ends = set()

    def have_verified_all(self):
        if (end := self.node.last_scrub()) > self.since:
            self.ends.add(end)
        # The first verification that ends may have begun before the damage.
        return len(self.ends) >= 2
