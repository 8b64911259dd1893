#!/usr/bin/env python3
"""check_parsers.py [PROJECT]

Fails if a crate in scripts/parsers.txt has a newer compatible release than the one in Cargo.lock. It needs only the registry, so it also
works where the advisory database is out of reach. It changes no file.

Exit code 0: all are current. 1: one is not. 2: the list is wrong, or the registry did not respond.
"""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LIST = "scripts/parsers.txt"
CARGO_SECONDS_MAX = 240
LISTED = re.compile(r"([\w-]+)(?: except (\S+) because \S.*)?")
LOCKED = re.compile(r'^name = "(.+)"\nversion = "(.+)"$', re.MULTILINE)
# Such a line has the versions that Cargo would take, and those that a requirement keeps it from taking.
OFFERED = re.compile(r"^ *(?:Updating|Adding|Unchanged) ([\w-]+) (v\d.*)$", re.MULTILINE)
VERSION = re.compile(r"\bv(\d+\.\d+\.\d+[\w.+-]*)")


class Undecided(Exception):
    """The check could not be made."""


def numbers(version: str) -> list[int]:
    return [int(part) for part in re.split(r"[.+-]", version)[:3]]


def is_compatible_update(old: str, new: str) -> bool:
    """By Cargo's rule, versions are compatible if they agree up to their first number that is not zero."""
    before = numbers(old)
    after = numbers(new)
    fixed = next((at for at, number in enumerate(before) if number), 2) + 1
    return after > before and after[:fixed] == before[:fixed]


def read_list(project: Path) -> dict[str, str | None]:
    """Returns the name of each crate, with the one release of it that the list says to ignore, if any."""
    listed: dict[str, str | None] = {}
    for line in map(str.strip, (project / LIST).read_text().splitlines()):
        if not line or line.startswith("#"):
            continue
        if not (match := LISTED.fullmatch(line)):
            raise Undecided(f'{LIST} has the line "{line}"; write NAME, or NAME except VERSION because REASON')
        listed[match[1]] = match[2]
    if not listed:
        raise Undecided(f"{LIST} names no crate")
    return listed


def ask_registry(project: Path) -> list[tuple[str, str]]:
    command = ["cargo", "update", "--dry-run", "--verbose", "--color", "never", "--manifest-path", str(project / "Cargo.toml")]
    try:
        # In the root, rustup selects the project's Cargo, whose output this script knows.
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=CARGO_SECONDS_MAX, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Undecided(f"the registry was not asked, so nothing was checked: {error}") from error
    # Offline or with vendored sources, Cargo succeeds with what it has.
    if done.returncode != 0 or not re.search(r"^ *Updating .* index$", done.stderr, re.MULTILINE):
        raise Undecided(f"Cargo got no answer from the registry, so nothing was checked; run this again online\n{done.stderr}")
    return [(name, version) for name, rest in OFFERED.findall(done.stderr) for version in VERSION.findall(rest)]


def find_outdated(project: Path) -> list[tuple[str, str, str]]:
    listed = read_list(project)
    locked = [(name, version) for name, version in LOCKED.findall((project / "Cargo.lock").read_text()) if name in listed]
    if missing := sorted(listed.keys() - dict(locked).keys()):
        raise Undecided(f"{LIST} names {', '.join(missing)}, which Cargo.lock does not have; correct or remove the line")
    newest: dict[tuple[str, str], str] = {}
    for offered, new in sorted(ask_registry(project), key=lambda offer: numbers(offer[1])):
        for name, old in locked:
            if name == offered and new != listed[name] and is_compatible_update(old, new):
                newest[name, old] = new
    return sorted((name, old, new) for (name, old), new in newest.items())


def main() -> int:
    try:
        outdated = find_outdated(Path(sys.argv[1]).resolve() if len(sys.argv) > 1 else ROOT)
    except Undecided as error:
        print(f"check_parsers: {error}", file=sys.stderr)
        return 2
    if not outdated:
        print(f"check_parsers: all crates in {LIST} are current")
        return 0
    lines = [
        "check_parsers: these crates parse outside input, and have newer compatible releases:",
        *(f"  {name} {old} -> {new}" for name, old, new in outdated),
        "Read their changelogs, test the kinds of faults that they name, and commit the result of:",
        "  cargo update " + " ".join(f"{name}@{old}" for name, old, _ in outdated),
        f"If one stays, `cargo tree --invert NAME` shows what holds it. Update that, or give the reason in {LIST}.",
    ]
    print("\n".join(lines), file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
