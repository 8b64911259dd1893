"""The shape of an answer as a set of facts, and the text of a recording.

A fact is a word in a group, such as `revision:number` in `.items[]`. A release keeps its promise if each recorded fact still holds.
"""

import json
import textwrap
from collections.abc import Iterable, Iterator
from typing import Any

Fact = tuple[str, str]
# The group of a status, an exit code, headers and the top-level fields.
TOP = ""
WIDTH = 130
# Programs branch on the values of these top-level fields, and on those that are true or false.
DECISIVE = ("code", "applied", "state")
# It turns true when work in the background ends, so only its type is recorded.
UNSETTLED = ("compared",)
# Empty until the clock begins a new minute. Its items are like those of `figures`.
VOLATILE = ("minute_figures",)
# Short for what most answers have.
ABBREVIATIONS = {
    "vault-*": {"vault-node", "vault-leader", "vault-term", "vault-revision"},
    "problem": {"content-type=application/problem+json", "type:string", "title:string", "status:number", "detail:string"},
}
TYPES = {str: "string", bool: "bool", int: "number", float: "number", list: "array", dict: "object"}


def of_json(value: Any, group: str = TOP) -> Iterator[Fact]:
    """A field that is null has only the fact `any`, because its type is unknown."""
    if isinstance(value, list):
        for item in value:
            yield from of_json(item, f"{group}[]")
    elif isinstance(value, dict):
        for name, field in value.items():
            yield group, f"{name}:any"
            if field is not None:
                yield group, f"{name}:{TYPES[type(field)]}"
            # The clients of etcd compare the text of an error.
            is_etcd_error = isinstance(field, str) and field.startswith("etcdserver: ")
            if group == TOP and name not in UNSETTLED and (name in DECISIVE or isinstance(field, bool) or is_etcd_error):
                yield group, f"{name}={json.dumps(field)}".replace('"', "").replace(" ", "_")
            if isinstance(field, list | dict) and name not in VOLATILE:
                yield from of_json(field, f"{group}.{name}")
    elif value is not None:
        yield group, TYPES[type(value)]


def words(*top: str) -> set[Fact]:
    return {(TOP, word) for word in top}


def essential(facts: set[Fact]) -> set[Fact]:
    """Without the facts that follow from others."""
    implied = set()
    for group, word in facts:
        name, _, kind = word.partition(":")
        if "=" in name:
            implied |= {(group, f"{name.partition('=')[0]}:{each}") for each in ("any", *TYPES.values())}
        elif kind in TYPES.values():
            implied.add((group, f"{name}:any"))
        parent, dot, name = group.rpartition(".")
        if dot:
            implied.add((parent, f"{name[:-2]}:array" if name.endswith("[]") else f"{name}:object"))
    return facts - implied


def render(facts: set[Fact]) -> Iterator[str]:
    """Indented lines. Each begins with its group in angle brackets, unless that is the top."""
    for group in sorted({group for group, _ in facts}):
        found = {word for each, word in facts if each == group}
        for short, long in ABBREVIATIONS.items():
            if long <= found:
                found = found - long | {short}
        indent = f"    <{group}> " if group else "    "
        yield from textwrap.wrap(
            " ".join(sorted(found)), WIDTH, initial_indent=indent, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
        )


def parse_facts(line: str) -> set[Fact]:
    group, line = TOP, line.strip()
    if line.startswith("<"):
        group, _, line = line[1:].partition("> ")
    return {(group, word) for short in line.split() for word in ABBREVIATIONS.get(short, [short])}


def parse(lines: Iterable[str]) -> list[tuple[str, set[Fact]]]:
    """Each step, with the facts of the indented lines under it."""
    steps: list[tuple[str, set[Fact]]] = []
    for line in lines:
        if line.startswith(" "):
            steps[-1][1].update(parse_facts(line))
        elif line and not line.startswith("#"):
            steps.append((line, set()))
    return steps
