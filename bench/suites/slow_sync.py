"""Becomes a command whose every fsync and fdatasync takes longer: slow_sync.py MILLISECONDS COMMAND...

A seccomp filter holds these calls until a child process lets them continue; see seccomp_unotify(2). Unlike LD_PRELOAD, that reaches
Go programs, and unlike strace, it costs other calls nothing. It needs Linux 5.19.
"""

import collections
import contextlib
import ctypes
import fcntl
import os
import select
import struct
import sys
import time

# The numbers of seccomp, fsync and fdatasync.
CALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
# From linux/prctl.h, linux/filter.h and linux/seccomp.h.
SET_NO_NEW_PRIVS = 38
LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, NOTIFY = 0x7FFF0000, 0x7FC00000
SET_MODE_FILTER, NEW_LISTENER, WAIT_KILLABLE_RECV = 1, 8, 32
RECEIVE, SEND, CONTINUE = 0xC0502100, 0xC0182101, 1
NOTIFICATION_BYTES = 80


def install_filter() -> int:
    """Returns the file that announces the held calls."""
    seccomp, fsync, fdatasync = CALLS[os.uname().machine]
    steps = [
        (LOAD_WORD, 0, 0, 0), (JUMP_IF_EQUAL, 2, 0, fsync), (JUMP_IF_EQUAL, 1, 0, fdatasync), (RETURN, 0, 0, ALLOW), (RETURN, 0, 0, NOTIFY),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    listener: int = libc.syscall(seccomp, SET_MODE_FILTER, NEW_LISTENER | WAIT_KILLABLE_RECV, program)
    if listener < 0:
        sys.exit(f"slow_sync: cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")
    return listener


def delay_calls(listener: int, process: int, seconds: float) -> None:
    """Returns when `process`, a pidfd, has exited. The calls of different threads wait at the same time."""
    held: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        ready, _, _ = select.select([listener, process], [], [], max(held[0][0] - time.monotonic(), 0) if held else None)
        if process in ready:
            return
        # The caller may have been killed.
        with contextlib.suppress(FileNotFoundError):
            if ready:
                call_id = fcntl.ioctl(listener, RECEIVE, bytes(NOTIFICATION_BYTES))[:8]
                held.append((time.monotonic() + seconds, call_id))
            while held and held[0][0] <= time.monotonic():
                fcntl.ioctl(listener, SEND, held.popleft()[1] + struct.pack("qiI", 0, 0, CONTINUE))


def main() -> None:
    milliseconds, *command = sys.argv[1:]
    listener, process = install_filter(), os.pidfd_open(os.getpid())
    if os.fork():
        os.execvp(command[0], command)
    delay_calls(listener, process, float(milliseconds) / 1000)


if __name__ == "__main__":
    main()
