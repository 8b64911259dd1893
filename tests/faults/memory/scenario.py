"""Puts large loads on a node in a container with little memory and no swap.

A case is a memory limit in MiB. Its loads run one after the other on one node, so that later ones find the caches full. Each request must
be served or get a 429, and neither the node nor an actor may restart. While clients upload slowly or do not read their responses, a probe
and a read must take under a second. Without --full, the loads are small enough for a development build.
"""

import argparse
import http.client
import time

from checks import Failed, expect
from skips import report_skip

from memory.floods import FLOODS
from memory.loads import LOADS, Size
from memory.node import WAIT_SECONDS_MAX, LimitedNode
from memory.rough_clients import rough_clients
from memory.sessions import SESSIONS
from memory.stalls import STALLS, can_stop_threads
from supervisor import Supervisor

ALL_LOADS = {load.__name__: load for load in (*LOADS, *SESSIONS, *FLOODS, rough_clients, *STALLS)}
CASE_SECONDS_MAX = 90 * 60
LIMIT_MIB_MIN = 256
# In this case, the node has too little memory and must refuse to start.
BELOW_MINIMUM = "below-minimum"
FULL = Size(uploads_per_client=10, range_mib=500, deleted_keys=2_000_000, deleted_value_bytes=250, watchers=10_000, watched_mib=200,
            flood_calls=4_000, stalled_mib=600, ttl_writes=1_000_000, probe_seconds_max=1)
# This size suits a debug build on two processors.
SMALL = Size(uploads_per_client=1, range_mib=32, deleted_keys=50_000, deleted_value_bytes=2_000, watchers=2_000, watched_mib=8,
             flood_calls=2_000, stalled_mib=300, ttl_writes=20_000, probe_seconds_max=10)


def parse_load(name: str) -> str:
    if name not in ALL_LOADS:
        raise argparse.ArgumentTypeError(f"unknown load {name}; choose from {', '.join(ALL_LOADS)}")
    return name


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--full", action="store_true", help="use the full size, which needs a release build")
    parser.add_argument("--mib", type=int, help="use only this memory limit")
    parser.add_argument("loads", nargs="*", type=parse_load, metavar="LOAD", help=f"run only some of: {', '.join(ALL_LOADS)}")


def cells(options: argparse.Namespace) -> list[str]:
    limits = [options.mib] if options.mib else [LIMIT_MIB_MIN, 2 * LIMIT_MIB_MIN]
    return [BELOW_MINIMUM, *map(str, limits)]


def select_loads(options: argparse.Namespace, limit_mib: int) -> list[str]:
    names = options.loads or list(ALL_LOADS)
    if not can_stop_threads() and any(ALL_LOADS[name] in STALLS for name in names):
        report_skip("stalled disks", "they need sysctl kernel.yama.ptrace_scope=0")
        names = [name for name in names if ALL_LOADS[name] not in STALLS]
    # A short run only samples the larger limit, unless the user has asked for that limit.
    is_sample = limit_mib > LIMIT_MIB_MIN and not options.full and not options.mib
    return names[:1] if is_sample else names


def run(supervisor: Supervisor, case: str) -> str:
    if case == BELOW_MINIMUM:
        with LimitedNode(supervisor.site, "node", LIMIT_MIB_MIN // 2) as node:
            code = node.wait_exit(WAIT_SECONDS_MAX)
            expect(code == 2 and f"at least {LIMIT_MIB_MIN} MiB" in node.output(), f"{node.describe_exit()}, and not with the minimum")
        return "refuses to start"

    names = select_loads(supervisor.options, int(case))
    size = FULL if supervisor.options.full else SMALL
    with LimitedNode(supervisor.site, "node", int(case)) as node:
        node.wait_ready()
        budget = node.http.call("GET", "/status")["memory"]
        expect(budget == {"budget_bytes": node.memory_mib_max << 20, "source": "cgroup"}, f"the budget is {budget}")
        expect("MIMALLOC_PURGE_DELAY=0" in node.read_proc("environ"), "the allocator keeps freed memory")
        failed = [name for name in names if not run_load(supervisor, node, name, size)]
    expect(not failed, f"these loads have failed: {', '.join(failed)}")
    return "within the limit"


def run_load(supervisor: Supervisor, node: LimitedNode, name: str, size: Size) -> bool:
    """Returns whether the load has passed. A failure does not keep the later loads from running."""
    if not node.is_running():
        node.restart()
    began = time.monotonic()
    node.peak_mib = 0
    try:
        try:
            report = ALL_LOADS[name](node, size)
        finally:
            # The death of the node explains any other failure.
            node.expect_running()
        components = node.http.call("GET", "/status")["health"]["components"]
        restarted = [component for component in components if component["restarts"]]
        expect(not restarted, f"an actor was restarted: {restarted}")
        has_passed = True
    except (Failed, OSError, http.client.HTTPException) as error:
        report = f"{error!r}\n{node.log_tail()}"
        has_passed = False
    verdict = "ok" if has_passed else "FAIL"
    seconds = time.monotonic() - began
    supervisor.show(f"  {verdict:5} {name:15} peak {node.peak_mib:3} of {node.memory_mib_max} MiB {seconds:4.0f} s  {report}")
    return has_passed
