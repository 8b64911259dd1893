"""Runs one case in the namespaces that main.py has created.

It prints the outcome, or else the reason of the failure, the steps and the ends of the logs.
"""

import os
import signal
import sys
import traceback
from pathlib import Path

from checks import Failed
from sites import Site

from scenarios import SCENARIOS
from supervisor import Supervisor

CASE_SECONDS_MAX = 600


def give_up(number: int, _: object) -> None:
    raise Failed(f"no end within {CASE_SECONDS_MAX} s" if number == signal.SIGALRM else "interrupted")


def main(scenario: str, case: str, binary: str, mode: str, folder: str, fault_library: str, memory_group: str) -> int:
    if os.getpid() != 1:
        sys.exit("a case changes mounts, so only tests/faults/run.sh may start it")
    # An exception ends the faults in order. A kill could leave a disk frozen.
    for number in (signal.SIGALRM, signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, give_up)
    signal.alarm(CASE_SECONDS_MAX)
    supervisor = Supervisor(Site(binary, mode, Path(folder), Path(fault_library), Path(memory_group) if memory_group else None))
    try:
        print(SCENARIOS[scenario].run(supervisor, case))
    except Exception as error:
        print(error if isinstance(error, Failed) else traceback.format_exc())
        print(supervisor.report())
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
