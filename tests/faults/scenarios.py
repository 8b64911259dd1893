"""Lists the scenarios. A case of a scenario is a seed, or a cell of a matrix."""

from collections.abc import Callable
from dataclasses import dataclass

import damage
import limits.scenario
import mixed.scenario
import runbooks
from supervisor import Supervisor

MODES = ("native", "etcd")


@dataclass
class Scenario:
    # This runs one case and returns its outcome in a few words. It raises an exception if the case fails.
    run: Callable[[Supervisor, str], str]
    modes: tuple[str, ...] = MODES
    needs_memory_group: bool = False
    # Without cells, the cases are seeds.
    cells: list[str] | None = None
    # This case runs before the others of its mode, and leaves files for them.
    preparation: str | None = None


SCENARIOS = {
    "mixed": Scenario(mixed.scenario.run),
    # The runbooks of native mode are the remedies of the scenario above.
    "runbooks": Scenario(runbooks.run, modes=("etcd",)),
    "limits": Scenario(limits.scenario.run, needs_memory_group=True),
    "damage": Scenario(damage.run, cells=damage.CELLS, preparation=damage.TEMPLATE),
}
