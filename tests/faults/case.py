"""Runs one case, in the namespaces that main.py has created for it.

It prints the outcome, or else the reason of the failure, the steps and the ends of the logs.
"""

import os
import resource
import signal
import sys
import traceback
from pathlib import Path

from checks import Failed
from sites import Site

from scenarios import SCENARIOS
from supervisor import Supervisor


class GivenUp(BaseException):
    """The case must end now. This is no `Failed`, because a scenario may catch that and go on with its next step."""


def main(name: str, case: str, binary: str, mode: str, folder: str, fault_library: str, memory_group: str, *options: str) -> int:
    scenario = SCENARIOS[name]
    if os.getpid() != 1 and not scenario.uses_docker:
        sys.exit("a case changes mounts, so only tests/faults/run.sh may start it")

    def give_up(number: int, _: object) -> None:
        raise GivenUp(f"no end within {scenario.case_seconds_max} s" if number == signal.SIGALRM else "interrupted")

    # An exception ends the faults in order. A kill could leave a disk frozen, or a container running.
    for number in (signal.SIGALRM, signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, give_up)
    signal.alarm(scenario.case_seconds_max)
    if scenario.measures:
        # These loads open thousands of connections. A node that runs as a process inherits the limit.
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    site = Site(binary, mode, Path(folder), Path(fault_library), Path(memory_group) if memory_group else None)
    supervisor = Supervisor(site, scenario.option_parser(name).parse_args(options))
    try:
        print(scenario.run(supervisor, case))
    except (Exception, GivenUp) as error:
        print(error if isinstance(error, Failed | GivenUp) else traceback.format_exc())
        print(supervisor.report())
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
