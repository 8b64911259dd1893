"""Writes to the screen and to the log file. On a terminal, status lines at the bottom are redrawn four times a second; elsewhere
there are only whole lines without colour. A line is a list of (text, style)."""

import os
import shutil
import sys
import threading
import time

DRAW_SECONDS = 0.25
# Some terminals wrap as soon as their 80th column is used.
WIDTH = 79
# ANSI codes.
STYLES = {"plain": "", "dim": "2", "good": "32", "bad": "31", "warn": "33", "head": "36"}
BARS = " ▁▂▃▄▅▆▇█"


def bars(values, most):
    """One bar for each value. `most`: the value of a full bar."""
    top = len(BARS) - 1
    return "".join(BARS[0 if value <= 0 else max(1, min(top, round(top * value / most)))] for value in values)


def duration(seconds):
    """340 ms, 2.1 s, or - for None."""
    if seconds is None:
        return "-"
    return f"{seconds * 1000:.0f} ms" if seconds < 0.9995 else f"{seconds:.1f} s"


def clipped(line, width):
    for text, style in line:
        yield text[:width], style
        width = max(0, width - len(text))


class Terminal:
    """A context manager. `status()` returns the status lines; a thread of this class calls it."""

    def __init__(self, status, log_file, out=sys.stdout):
        self.status = status
        self.log_file = log_file
        self.out = out
        self.live = out.isatty() and os.environ.get("TERM", "dumb") != "dumb"
        self.colour = self.live and not os.environ.get("NO_COLOR")
        self.start = time.monotonic()
        self.lock = threading.Lock()
        self.stopped = threading.Event()
        # The status lines on the screen.
        self.drawn = []
        self.thread = threading.Thread(target=self.run, name="terminal", daemon=True)

    def __enter__(self):
        if self.live:
            self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        if self.live:
            self.thread.join(timeout=10 * DRAW_SECONDS)
        with self.lock:
            self.draw([], [])

    def log(self, source, text):
        """Adds a line to the timeline in the log file."""
        with self.lock:
            print(f"{time.monotonic() - self.start:7.2f} s  {source:<8} {text}", file=self.log_file, flush=True)

    def show(self, *lines):
        """Adds lines above the status lines, and to the log file."""
        with self.lock:
            for line in lines:
                print("".join(text for text, _ in line), file=self.log_file, flush=True)
            self.draw(lines, self.status() if self.drawn else [])

    def styled(self, text, style):
        code = STYLES[style]
        return f"\x1b[{code}m{text}\x1b[0m" if self.colour and code else text

    def draw(self, lines, status):
        """Replaces the status lines in one write, so that they do not flicker."""
        erase = f"\x1b[{len(self.drawn)}F\x1b[J" if self.drawn else ""
        # Status lines must not wrap, because they are erased by their number.
        width = shutil.get_terminal_size().columns - 1
        lines = [*lines, *(clipped(line, width) for line in status)]
        self.out.write(erase + "".join("".join(self.styled(*part) for part in line) + "\n" for line in lines))
        self.out.flush()
        self.drawn = status

    def run(self):
        while not self.stopped.wait(DRAW_SECONDS):
            with self.lock:
                if not self.stopped.is_set() and (status := self.status()) != self.drawn:
                    self.draw([], status)
