"""Reads and runs the examples in a page of the documentation."""

import contextlib
import os
import re
import signal
from collections.abc import Iterator, Mapping
from pathlib import Path

from nodes import Node, log_tail


def sections(page: Path) -> dict[str, str]:
    """Those with commands, by title."""
    return {part.partition("\n")[0]: part for part in re.split(r"\n##+ ", page.read_text()) if "```bash" in part}


def replace(text: str, replacements: Mapping[str, str]) -> str:
    """If several match at one place, the first wins."""
    return re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], text) if replacements else text


def code(section: str, language: str, replacements: Mapping[str, str]) -> str:
    return replace("".join(re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)), replacements)


def commands(section: str, replacements: Mapping[str, str]) -> list[tuple[str, list[str]]]:
    """Each with the lines that it prints according to the page."""
    found = re.findall(r"(.+)\n((?:# => .*\n)*)", code(section, "bash", replacements).replace("\\\n", ""))
    return [(command, printed.replace("# => ", "").splitlines()) for command, printed in found]


@contextlib.contextmanager
def run(
    section: str, replacements: Mapping[str, str], home: Path, environment: Mapping[str, str], seconds: float, ready_url: str = ""
) -> Iterator[list[str]]:
    """Runs the commands in one shell. Each must succeed, and print exactly the lines that the page shows for it, if it shows any.

    Yields all other output. Servers run until the block ends. With `ready_url`, the command after a server waits until that URL answers.
    """
    script, expected = [], {}
    for number, (command, lines) in enumerate(commands(section, replacements)):
        command = command.replace("curl ", "curl --fail ")
        if ready_url and command.startswith(("vaultdb -id ", "etcd ")):
            command = f"{command.removesuffix('&')} &\nuntil curl --fail --silent --output /dev/null {ready_url}; do sleep 0.1; done"
        elif lines:
            expected[home / f"output{number}"] = lines
            command = f'{{ {command}\n}} > "{home}/output{number}"'
        script.append(command)
    log = home / "shell.log"
    shell = Node(["setsid", "bash", "-ec", "\n".join(script)], log, env=environment).start()
    try:
        assert shell.wait_exit(seconds) == 0, "a command failed"
        for output, lines in expected.items():
            assert output.read_text().splitlines() == lines, f"the page shows {lines}, and the command printed {output.read_text()!r}"
        yield log.read_text().splitlines()
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        print(*map(log_tail, sorted(home.glob("*.log"))), sep="\n")
