"""Mounts small disks that can fill up, hang or freeze. They end with the caller's mount namespace, which must be a private one."""

import errno
import os
import shutil
import tempfile
import time
from pathlib import Path

import programs


def build_fault_library(folder: Path) -> Path:
    """Compiles faulty_disk.c, and returns the value for LD_PRELOAD."""
    library = folder / "faulty_disk.so"
    source = Path(__file__).resolve().with_name("faulty_disk.c")
    programs.output("cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, source, env=os.environ)
    return library


class Disk:
    def __init__(self, path: Path, mib: int, is_ext4: bool = False) -> None:
        """The default is a tmpfs, which needs no root. But its files count as the memory of their writer, and it cannot freeze."""
        self.path = path
        self.foreign_file = path / "other-data"
        # faulty_disk.c blocks the syncs of a node while this file exists.
        self.hang_marker = path.with_name(f"{path.name}.hangs")
        path.mkdir(parents=True, exist_ok=True)
        if not is_ext4:
            programs.output("mount", "-t", "tmpfs", "-o", f"size={mib}m,mode=700", "tmpfs", path)
            return
        # The loop device keeps the image open after its name is gone.
        with tempfile.NamedTemporaryFile(dir=path.parent) as image:
            # No test cuts the power, so the file system needs no journal.
            programs.output("mkfs.ext4", "-q", "-m0", "-b4096", "-N8192", "-O^has_journal", image.name, f"{mib}M")
            programs.output("mount", "-o", "loop,nobarrier", image.name, path)

    def bytes_below(self, share: float) -> int:
        """Returns how much can be written before this share of the disk is used."""
        usage = shutil.disk_usage(self.path)
        return int(usage.total * share) - usage.used

    def fill(self, share: float = 1) -> None:
        """Another program takes space, until this share of the disk is used."""
        wanted = self.bytes_below(share)
        with self.foreign_file.open("ab") as file:
            piece = wanted
            while piece > 0:
                try:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, piece)
                    wanted -= piece
                    piece = min(piece, wanted)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    # A tmpfs allocates all or nothing, and the node may have written meanwhile.
                    piece //= 2

    def hang(self) -> None:
        self.hang_marker.touch()

    @property
    def is_hung(self) -> bool:
        return self.hang_marker.exists()

    def mend(self) -> None:
        """Undoes `fill` and `hang`."""
        self.foreign_file.unlink(missing_ok=True)
        self.hang_marker.unlink(missing_ok=True)

    def freeze(self, seconds: float) -> None:
        """Blocks every change for this long. No signal ends a blocked process, so the caller must not exit meanwhile."""
        try:
            programs.output("fsfreeze", "--freeze", self.path)
            time.sleep(seconds)
        finally:
            programs.output("fsfreeze", "--unfreeze", self.path)
