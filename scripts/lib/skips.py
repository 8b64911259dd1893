"""Reports a test that this machine cannot run to scripts/test.sh, as skip.sh does for a whole step."""

import os
import sys
from pathlib import Path


def report_skip(name: str, reason: str) -> None:
    print(f"skipped: {name}: {reason}", file=sys.stderr, flush=True)
    with Path(os.environ.get("SKIPPED_TESTS", os.devnull)).open("a") as skipped:
        print(f"{name}: {reason}", file=skipped)
