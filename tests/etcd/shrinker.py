"""Makes a failing case as small as possible."""

import time

SHRINK_SECONDS_MAX = 180


def shrink(case, fails):
    """A case that still fails, but not without any one of its steps, list items or fields. At the time limit, the smallest so far."""
    deadline = time.monotonic() + SHRINK_SECONDS_MAX
    while True:
        smaller = reduce(case, lambda candidate: time.monotonic() < deadline and fails(candidate))
        if smaller == case:
            return case
        case = smaller


def reduce(value, fails):
    """One pass over a list, a dictionary or a pair of a name and a value, and over all that it contains."""
    if isinstance(value, dict):
        return dict(reduce(list(value.items()), lambda items: fails(dict(items))))
    if isinstance(value, tuple):
        name, content = value
        return name, reduce(content, lambda smaller: fails((name, smaller)))
    if isinstance(value, list):
        items = remove_items(value, fails)
        for at, item in enumerate(items):
            items[at] = reduce(item, lambda smaller: fails([*items[:at], smaller, *items[at + 1:]]))
        return items
    return value


def remove_items(items, fails):
    """Tries to remove all, then halves, quarters and so on, from the end."""
    size = len(items)
    while size:
        for start in reversed(range(0, len(items), size)):
            rest = items[:start] + items[start + size:]
            if fails(rest):
                items = rest
        size //= 2
    return list(items)
