"""Checks a condition, at once or until a deadline."""

import time
from collections.abc import Callable
from typing import Any

POLL_SECONDS = 0.1


class Failed(Exception):
    """A test or a benchmark has no result. The message tells the user why."""


def expect(condition: object, text: str) -> None:
    if not condition:
        raise Failed(text)


def wait_until(what: str, seconds: float, check: Callable[[], Any], poll_seconds: float = POLL_SECONDS) -> Any:
    """Returns the first result of `check` that is neither None nor False."""
    deadline = time.monotonic() + seconds
    while True:
        value = check()
        if value is not None and value is not False:
            return value
        if time.monotonic() >= deadline:
            raise Failed(f"{what}: not within {seconds:g} s")
        time.sleep(poll_seconds)
