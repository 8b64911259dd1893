"""Lists the scenarios. A case of a scenario is a seed, or a cell of a matrix."""

import argparse
from collections.abc import Callable
from dataclasses import dataclass

import damage
import limits.scenario
import memory.scenario
import mixed.scenario
import runbooks
from supervisor import Supervisor

MODES = ("native", "etcd")


@dataclass
class Scenario:
    # This runs one case and returns its outcome in a few words. It raises an exception if the case fails.
    run: Callable[[Supervisor, str], str]
    modes: tuple[str, ...] = MODES
    # This adds the options that only this scenario has. A case finds their values in `Supervisor.options`.
    add_options: Callable[[argparse.ArgumentParser], None] | None = None
    # This returns the cases for those options. Without it, the cases are seeds.
    cells: Callable[[argparse.Namespace], list[str]] | None = None
    # This case runs before the others of its mode, and leaves files for them.
    preparation: str | None = None
    case_seconds_max: int = 600
    needs_memory_group: bool = False
    # Such a scenario measures time or memory. Its cases run one at a time, on an ordinary disk, and show their figures as they go.
    measures: bool = False
    # Docker starts containers outside of any namespaces of the case, so such a case gets none.
    uses_docker: bool = False

    def option_parser(self, name: str) -> argparse.ArgumentParser:
        parser = argparse.ArgumentParser(prog=f"tests/faults/run.sh {name}", add_help=False)
        if self.add_options:
            self.add_options(parser)
        return parser


SCENARIOS = {
    "mixed": Scenario(mixed.scenario.run),
    # The runbooks of native mode are the remedies of the scenario above.
    "runbooks": Scenario(runbooks.run, modes=("etcd",)),
    "limits": Scenario(limits.scenario.run, needs_memory_group=True),
    "damage": Scenario(damage.run, cells=lambda _: damage.CELLS, preparation=damage.TEMPLATE),
    "memory": Scenario(
        memory.scenario.run, modes=("native",), add_options=memory.scenario.add_options, cells=memory.scenario.cells,
        case_seconds_max=memory.scenario.CASE_SECONDS_MAX, measures=True, uses_docker=True,
    ),
}
