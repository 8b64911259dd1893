"""What the benchmarks share: flags, progress on standard error, results on standard output."""

import argparse
import json
import os
import signal
import sys

import checks
import machine


def say(text):
    print(text, file=sys.stderr, flush=True)


class Arguments(argparse.ArgumentParser):
    """The paths that scripts/bench.sh passes, and numbers with a default and a range."""

    def __init__(self, description, *binaries, fast=False, name=None):
        name = name or os.path.basename(sys.argv[0]).removesuffix(".py")
        super().__init__(prog=f"scripts/bench.sh {name}", description=description, allow_abbrev=False)
        for path in ("vaultdb", "data", *binaries):
            self.add_argument(f"--{path}", required=True, help=argparse.SUPPRESS)
        self.set_defaults(fast=False)
        if fast:
            self.add_argument("--fast", action="store_true", help="shorter runs")
            self.add_argument("--json", metavar="FILE", help="also write every report to this file")
        self.numbers = []

    def number(self, name, meaning, default, least, most, fast=None):
        """`fast`: the default with --fast."""
        defaults = f"default {default:,}" + (f", with --fast {fast:,}" if fast else "")
        self.add_argument(f"--{name}", type=type(default), metavar="N", help=f"{meaning} ({defaults})")
        self.numbers.append((name, default, fast or default, least, most))

    def parse(self):
        """The flags, and those that are unknown here."""
        args, others = self.parse_known_args()
        for name, default, fast, least, most in self.numbers:
            value = getattr(args, name)
            if value is None:
                value = fast if args.fast else default
            if not least <= value <= most:
                self.error(f"--{name} must be {least:,} to {most:,}")
            setattr(args, name, value)
        os.makedirs(args.data, exist_ok=True)
        return args, others

    def parse_all(self):
        args, others = self.parse()
        if others:
            self.error(f"unknown arguments: {' '.join(others)}")
        return args


def some_of(choices):
    """For argparse: some of `choices`, separated by commas."""
    def parse(text):
        found = [type(choices[0])(part) for part in text.split(",")]
        if not all(each in choices for each in found):
            raise argparse.ArgumentTypeError(f"\"{text}\" is not a list of {choices}")
        return found

    return parse


def publish(args, lines, cells):
    """Prints Markdown. `cells`: (what was measured) -> its rounds, for the file of --json."""
    print("\n".join(lines))
    if args.json:
        with open(args.json, "w", encoding="utf-8") as file:
            json.dump([{"cell": cell, "rounds": rounds} for cell, rounds in cells.items()], file, indent=1)


def run(main):
    """Runs a benchmark and exits. SIGTERM and an interrupt leave through the blocks that stop the nodes."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        with machine.warn_of_busy_host():
            status = main()
        sys.exit(status)
    except checks.Failed as error:
        sys.exit(f"bench: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
