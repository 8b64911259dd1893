#!/usr/bin/env -S python3 -B
"""Records what programs can rely on in a release, or replays the recording of the last release against a binary.

scripts/interface/recording.py record VERSION BINARY
scripts/interface/recording.py replay BINARY
"""

import functools
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "lib"))

import checks
from answers import TIMEOUT_SECONDS, Answer
from facts import Fact, essential, parse, render, words
from nodes import log_tail
from session import Session, until

ROOT = Path(__file__).resolve().parents[2]
STEPS = ROOT / "scripts/interface/steps"
RELEASES = ROOT / "tests/releases"
EXCEPTIONS = RELEASES / "exceptions.txt"
# The exception for a command that was refused, and would now run a node without end.
SKIPPED = words("skipped")
WITHDRAWN = "!"
# A fact is recorded only if it held in each run.
RUNS = 2
# Sessions mostly wait.
SESSIONS_MAX = 3
SETTINGS_PER_STEP = 4


def commits() -> dict[str, str]:
    lines = (ROOT / "scripts/releases.txt").read_text().splitlines()
    return dict(line.split(" ", 1) for line in lines if not line.startswith("#"))


@contextmanager
def new_session(binary: Path) -> Iterator[Session]:
    with tempfile.TemporaryDirectory(prefix="vaultdb-interface-") as directory, closing(Session(binary, Path(directory))) as session:
        yield session


def steps_of(file: Path, version: str) -> Iterator[str]:
    for step, _ in parse(file.read_text().splitlines()):
        if step == "settings":
            show = ["git", "-C", str(ROOT), "show", f"{commits()[version]}:config/vaultdb.toml"]
            sample = subprocess.check_output(show, text=True)
            lines = re.findall(r"^#?(\w+ = .*)", sample, re.MULTILINE)
            yield from (shlex.join(["set", *lines[at : at + SETTINGS_PER_STEP]]) for at in range(0, len(lines), SETTINGS_PER_STEP))
        else:
            yield step


def run_all(binary: Path, steps: list[str]) -> list[Answer]:
    with new_session(binary) as session:
        return [session.run(step) for step in steps]


def record(version: str, binary: Path) -> list[str]:
    directory, all_steps, description = RELEASES / version / "interface", [], None
    directory.mkdir(parents=True, exist_ok=True)
    for file in sorted(STEPS.glob("*.txt")):
        steps = list(steps_of(file, version))
        with ThreadPoolExecutor(SESSIONS_MAX) as pool:
            runs = list(pool.map(run_all, [binary] * RUNS, [steps] * RUNS))
        lines = [f"# Recorded from release {version} by scripts/interface/recording.py. Do not edit."]
        for step, *answers in zip(steps, *runs, strict=True):
            lines += [step, *render(essential(set.intersection(*(answer.facts for answer in answers))))]
            if step == "GET /openapi.json":
                description = answers[0].value
        (directory / file.name).write_text("\n".join(lines) + "\n")
        all_steps += steps
    return [f"no step has {missing}" for missing in uncovered(description, all_steps)]


def uncovered(description: Any, steps: list[str]) -> Iterator[str]:
    """The routes, parameters and request headers of an OpenAPI document that no step uses."""
    for path, operations in description["paths"].items():
        pattern = re.sub(r"\{\w+\}", r"[^ ?]+", path)
        for method in operations.keys() - {"parameters", "head"}:
            own = [step for step in steps if re.match(rf"{method.upper()} {pattern}([ ?]|$)", step)]
            if not own:
                yield f"{method.upper()} {path}"
            for parameter in operations[method].get("parameters", []):
                if "$ref" in parameter:
                    parameter = description["components"]["parameters"][parameter["$ref"].rpartition("/")[2]]
                if parameter["in"] != "path" and not any(re.search(rf"[?&']{parameter['name']}\b", step) for step in own):
                    yield f"{parameter['name']} of {method.upper()} {path}"


def amended(recorded: set[Fact], exception: set[Fact]) -> set[Fact]:
    """Returns the facts that must hold. An exception either withdraws single facts, which it marks, or replaces them all."""
    withdrawn = {(group, word.removeprefix(WITHDRAWN)) for group, word in exception if word.startswith(WITHDRAWN)}
    return recorded - withdrawn if withdrawn else exception or recorded


class Replay:
    def __init__(self, binary: Path) -> None:
        self.binary = binary
        self.failures: list[str] = []
        self.excused: dict[str, set[Fact]] = dict(parse(EXCEPTIONS.read_text().splitlines()))
        self.unused = set(self.excused)

    def run(self) -> list[str]:
        *_, version = commits()
        recordings = sorted((RELEASES / version / "interface").glob("*.txt"))
        if not recordings:
            return [f"release {version} has no recording: run scripts/interface/recording.py record {version} BINARY"]
        with ThreadPoolExecutor(SESSIONS_MAX) as pool:
            list(pool.map(self._file, recordings))
        return self.failures + [f"{EXCEPTIONS.name}: {step}: is not needed" for step in sorted(self.unused)]

    def _file(self, file: Path) -> None:
        with new_session(self.binary) as session:
            self._steps(session, file)

    def _steps(self, session: Session, file: Path) -> None:
        for step, recorded in parse(file.read_text().splitlines()):
            place = f"{file.relative_to(ROOT)}: {step}"
            expected = amended(recorded, self.excused.get(step, set()))
            if expected == SKIPPED:
                self.unused.discard(step)
                continue
            try:
                answer = self._step(session, step, expected)
            except (OSError, LookupError, TypeError, ValueError, subprocess.TimeoutExpired, checks.Failed) as error:
                logs = "\n".join(map(log_tail, session.directory.glob("*.log")))
                self.failures.append(f"{place}: {error!r}\n{logs}")
                return
            if recorded - answer.facts:
                self.unused.discard(step)
            if lost := expected - answer.facts:
                new = essential(answer.facts) - recorded
                stderr = [f"  stderr: {line}" for line in answer.stderr.splitlines()]
                self.failures.append("\n".join([place, "  no longer:", *render(lost), "  new:", *render(new), *stderr]))

    def _step(self, session: Session, step: str, expected: set[Fact]) -> Answer:
        """Reads are repeated, since a node fills in some fields and metrics only after a while. After a failure, waiting is in vain."""
        is_read = step.startswith("GET ") or "maintenance/status" in step.lower()
        seconds = TIMEOUT_SECONDS if is_read and not self.failures else 0
        return until(lambda answer: expected <= answer.facts, functools.partial(session.run, step), seconds)


def main() -> int:
    match sys.argv[1:]:
        case ["record", version, binary]:
            failures = record(version, Path(binary).resolve())
        case ["replay", binary]:
            failures = Replay(Path(binary).resolve()).run()
        case _:
            failures = [str(__doc__)]
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
