"""Builds the clients once, and starts a deployment without and with TLS."""

import contextlib
import functools
import json
import os
import shutil
import sys
from pathlib import Path
from unittest import mock

import clients
import pytest
from deployment import Deployment, run
from playwright.sync_api import sync_playwright
from skips import report_skip

DRIVERS = Path(__file__).with_name("drivers")
OPENAPI = Path(__file__).parents[2] / "web/src/handlers/openapi.json"
CHROMIUM = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
LIBRARIES = ["requests", "httpx", "generated", "node", "java", "go"] + (["browser"] if CHROMIUM else [])
# CI runs each library on these routes. Its other tests cover HAProxy.
SHORT_ROUTES = [("plain", "direct"), ("tls", "nginx")]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        given = item.callspec.params
        is_other_route = "library" in given and (given["deployment"], given["route"]) not in SHORT_ROUTES
        is_second_watch = item.path.name == "test_watches.py" and given["deployment"] == "tls"
        if is_other_route or is_second_watch:
            item.add_marker("long")


@pytest.fixture(scope="session")
def libraries(tmp_path_factory):
    """Each makes a client from a URL and the headers for all requests."""
    built = tmp_path_factory.mktemp("clients")
    # Go keeps its settings for telemetry in the configuration directory.
    (built / "go/telemetry").mkdir(parents=True)
    (built / "go/telemetry/mode").write_text("off")
    os.environ.update(XDG_CONFIG_HOME=str(built), GOTOOLCHAIN="local")
    run("javac", "-Xlint:all", "-Werror", "-d", built, DRIVERS / "Driver.java")
    run("go", "vet", DRIVERS / "driver.go")
    run("go", "build", "-o", built / "driver", DRIVERS / "driver.go")
    # The generator warns of each operation that it leaves out.
    run("openapi-python-client", "generate", "--fail-on-warning", "--meta", "none", "--path", OPENAPI, "--output-path", built / "generated")
    sys.path.append(str(built))
    found = {
        "requests": clients.Requests,
        "httpx": clients.Httpx,
        "generated": functools.partial(clients.Generated, document=json.loads(OPENAPI.read_text())),
        "node": functools.partial(clients.Program, command=["node", DRIVERS / "fetch.js"]),
        "java": functools.partial(clients.Program, command=["java", "-XX:TieredStopAtLevel=1", "-cp", built, "Driver"]),
        "go": functools.partial(clients.Program, command=[built / "driver"]),
    }
    with sync_playwright() as playwright:
        if CHROMIUM:
            chromium = playwright.chromium.launch(executable_path=CHROMIUM)
            found["browser"] = functools.partial(clients.Browser, chromium=chromium, script=DRIVERS / "fetch.js")
        else:
            report_skip("conformance of a browser", "Chromium is not installed")
        yield found


@pytest.fixture(scope="session", params=["plain", "tls"])
def deployment(request, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        started = Deployment(tmp_path_factory.mktemp(request.param), request.param == "tls", stack)
        stack.enter_context(mock.patch.dict(os.environ, started.trust))
        yield started


@pytest.fixture
def connect(libraries, deployment):
    """Makes a client that lasts for the test."""
    with contextlib.ExitStack() as stack:
        yield lambda library, route: stack.enter_context(contextlib.closing(libraries[library](deployment.url(route), deployment.headers)))
