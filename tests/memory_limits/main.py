"""Runs the cases one after the other on one node for each memory limit, so that later ones find its caches full."""

import argparse
import http.client
import resource
import signal
import sys
import time

import docker_cli
from checks import Failed
from skips import report_skip

from cases import LOADS, Size
from container import Node, expect
from floods import FLOODS
from sessions import SESSIONS
from stalls import STALLS, can_stop_threads

CASES = {case.__name__: case for case in LOADS + SESSIONS + FLOODS + STALLS}
LIMIT_MIB_MIN = 256
FULL = Size(uploads_per_client=10, range_mib=500, deleted_keys=2_000_000, deleted_value_bytes=250, watchers=10_000, watched_mib=200,
            flood_calls=4_000, stalled_mib=600, ttl_writes=1_000_000)
# For a debug build on two processors.
SMALL = Size(uploads_per_client=1, range_mib=32, deleted_keys=50_000, deleted_value_bytes=2_000, watchers=2_000, watched_mib=8,
             flood_calls=2_000, stalled_mib=300, ttl_writes=20_000)


def check_minimum(image: str, binary: str) -> None:
    with Node(image, binary, LIMIT_MIB_MIN // 2) as node:
        docker_cli.call("start", node.name)
        code = docker_cli.call("wait", node.name)
        expect(code == "2" and f"at least {LIMIT_MIB_MIN} MiB" in node.log(), f"below the minimum: {node.log()}")


def run_case(node: Node, name: str, size: Size) -> bool:
    began, node.peak_mib = time.monotonic(), 0
    try:
        try:
            report, has_passed = CASES[name](node, size), True
        finally:
            # The death of the node explains any other failure.
            node.expect_running()
        components = node.call("GET", "/status")["health"]["components"]
        expect(not any(component["restarts"] for component in components), f"an actor was restarted: {components}")
    except (Failed, OSError, http.client.HTTPException) as error:
        report, has_passed = f"{error!r}\n{node.log()}", False
    verdict, seconds = "ok" if has_passed else "FAIL", time.monotonic() - began
    print(f"{verdict:5} {name:15} peak {node.peak_mib:3} of {node.limit_mib} MiB {seconds:4.0f} s  {report}", flush=True)
    return has_passed


def run_cases(node: Node, names: list[str], size: Size) -> list[bool]:
    node.start()
    budget = node.call("GET", "/status")["memory"]
    expect(budget == {"budget_bytes": node.limit_mib << 20, "source": "cgroup"}, f"the budget is {budget}")
    expect("MIMALLOC_PURGE_DELAY=0" in docker_cli.call("exec", node.name, "cat", "/proc/1/environ"), "the allocator keeps freed memory")
    outcomes = []
    for name in names:
        if not node.state()["Running"]:
            node.start()
        outcomes.append(run_case(node, name, size))
    return outcomes


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/memory_limits/run.sh", description=__doc__)
    for name in ("--binary", "--image"):
        parser.add_argument(name, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--full", action="store_true", help="the full size, for a release build")
    parser.add_argument("--mib", type=int, help="only this memory limit")
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"only some of: {', '.join(CASES)}")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(unknown)}")
    names = args.cases or list(CASES)
    if not can_stop_threads() and any(CASES[name] in STALLS for name in names):
        report_skip("stalled disks", "they need sysctl kernel.yama.ptrace_scope=0")
        names = [name for name in names if CASES[name] not in STALLS]
    plan = {args.mib: names} if args.mib else {LIMIT_MIB_MIN: names, 2 * LIMIT_MIB_MIN: names if args.full else names[:1]}

    # Leaves through the blocks that remove the containers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    check_minimum(args.image, args.binary)
    outcomes = []
    for limit_mib, names in plan.items():
        with Node(args.image, args.binary, limit_mib) as node:
            outcomes += run_cases(node, names, FULL if args.full else SMALL)
    print(f"memory-test: {sum(outcomes)} passed, {outcomes.count(False)} failed")
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
