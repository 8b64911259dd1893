"""Opens one page in Playwright, and calls its methods for browser.rs: browser.py CHROMIUM [FLAG...]

Each line of the input is a JSON object with a `method`, such as `page.keyboard.press`, and its `arguments` by name. Each line of the
output has the outcome of one call, and what the page has reported since the call before it.
"""

import json
import signal
import sys
from operator import attrgetter
from types import SimpleNamespace

from playwright.sync_api import Error, sync_playwright

# browser.rs gives up sooner. This limit ends the process if a call hangs and the test has been killed.
CALL_SECONDS_MAX = 90


def serve(page):
    problems = []
    requested = []

    def note_message(message):
        if message.type not in ("log", "verbose"):
            problems.append(f"{message.type}: {message.text} ({message.location['url']})")

    page.on("console", note_message)
    page.on("pageerror", lambda error: problems.append(error.stack or error.message))
    page.on("request", lambda request: requested.append(request.url))
    objects = SimpleNamespace(page=page, devtools=page.context.new_cdp_session(page))
    for line in sys.stdin:
        call = json.loads(line)
        method = attrgetter(call["method"])(objects)
        signal.alarm(CALL_SECONDS_MAX)
        try:
            outcome = {"Ok": method(**call["arguments"])}
        except Error as error:
            outcome = {"Err": error.message}
        signal.alarm(0)
        # Some methods return an object of Playwright, which JSON cannot hold.
        print(json.dumps({"outcome": outcome, "problems": problems, "requested": requested}, default=repr), flush=True)
        problems.clear()
        requested.clear()


if __name__ == "__main__":
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=sys.argv[1], args=sys.argv[2:])
        # The tests set the viewport themselves.
        serve(chromium.new_page(no_viewport=True))
