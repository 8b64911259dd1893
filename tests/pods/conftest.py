"""Shows the logs of a failed test, and the outages of all."""

import signal

import pytest

import witness

OUTAGE_SECONDS_GOAL = 2


def pytest_configure():
    # As after Ctrl-C, the fixtures then remove their cgroups.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and report.when != "teardown" and "cluster" in item.funcargs:
        report.sections.append(("logs of the machines", item.funcargs["cluster"].log_tails()))
    return report


def pytest_terminal_summary(terminalreporter):
    terminalreporter.section(f"longest time between two answers (goal: {OUTAGE_SECONDS_GOAL} s)")
    for what, seconds in witness.outages:
        terminalreporter.line(f"{seconds:5.1f} s  {what}")
