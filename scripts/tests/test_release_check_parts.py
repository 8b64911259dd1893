"""The jobs of the workflow run the whole release check."""

import json
import os
import subprocess
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[1]
SECONDS_MAX = 60


def all_steps() -> list[str]:
    """test.sh lists its steps when it refuses a name."""
    refusal = subprocess.run(
        [SCRIPTS / "test.sh", "release-check"], env={"PATH": os.environ["PATH"], "STEPS": "no-such-step"},
        capture_output=True, text=True, timeout=SECONDS_MAX, check=False,
    )
    return refusal.stderr.split("there are:")[1].split()


class Parts(unittest.TestCase):
    def setUp(self) -> None:
        self.parts = json.loads(subprocess.check_output([SCRIPTS / "release-check-parts.sh"], timeout=SECONDS_MAX))

    def test_every_step_prepares_all_jobs_or_is_in_exactly_one(self) -> None:
        (preparation,) = {part["preparation"] for part in self.parts}
        steps = [name for part in self.parts for name in part["steps"].split()]
        self.assertEqual(preparation.split() + steps, all_steps())

    def test_every_job_ends_within_five_hours(self) -> None:
        self.assertLess(max(part["minutes"] for part in self.parts), 5 * 60)
