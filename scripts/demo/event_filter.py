"""Chooses the events to log: one line when several nodes report the same, none when a component starts."""

import re
import threading

# The same text within this time is a repetition.
REPETITION_SECONDS = 3.0
TEXTS_MAX = 256


class EventFilter:
    """Safe to use from several threads."""

    def __init__(self):
        self.lock = threading.Lock()
        # Text without measured values -> time of the last event with it.
        self.seen = {}

    def line(self, event):
        """The text of an event, or None for a repetition."""
        if event.what == "started":
            return None
        text = f"{event.component} {event.what.replace('_', ' ')}" + (f": {event.detail}" if event.detail else "")
        # Only measured values: the digits in node names matter.
        key = re.sub(r"\b\d+ (ms|s|%)", "", text)
        with self.lock:
            last = self.seen.get(key)
            # Events of different nodes arrive in any order.
            self.seen[key] = max(event.time, last or event.time)
            if len(self.seen) > TEXTS_MAX:
                del self.seen[min(self.seen, key=self.seen.get)]
        if last is not None and abs(event.time - last) <= REPETITION_SECONDS:
            return None
        return text
