"""A program signs in with the token that a real API server has issued, as docs/operate/kubernetes.md describes it."""

import contextlib
import json
import signal

import certified
import control_plane
import pages
import programs
import pytest
import yaml
from nodes import Node

import paths

SECTION = pages.sections(paths.ROOT / "docs/operate/kubernetes.md")["Sign in with a service account"]
ACCOUNTS = "/api/v1/namespaces/shop/serviceaccounts"


@pytest.fixture
def store(certificates, tmp_path):
    """The API server keeps its own data here, too."""
    (tmp_path / "keys").write_text('{"keys": []}')
    cluster = certified.VaultDb(paths.VAULTDB, tmp_path / "store", certificates)
    cluster.settings = {
        "VAULTDB_JWT_KEYS": str(tmp_path / "keys"), "VAULTDB_JWT_ISSUER": f"https://{control_plane.ADDRESS}",
        "VAULTDB_JWT_AUDIENCE": yaml.safe_load((paths.ROOT / "deploy/helm/vaultdb/values.yaml").read_text())["jwt"]["audience"],
    }
    with cluster:
        yield cluster


@pytest.fixture
def plane(store, tmp_path):
    with contextlib.closing(control_plane.ControlPlane(paths.PROGRAMS, tmp_path / "kubernetes", store)) as started:
        started.start_api_server()
        started.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
        started.api.call("POST", ACCOUNTS, {"metadata": {"name": "web"}})
        yield started


def issue(plane, *audiences):
    return json.loads(plane.api.call("POST", f"{ACCOUNTS}/web/token", {"spec": {"audiences": audiences}}))["status"]["token"]


def test_a_program_reads_only_its_prefix_and_outlasts_its_token_and_the_signing_key(store, plane, certificates, tmp_path):
    client = {"VAULTDB_ENDPOINTS": store.address(0, store.http_port), "VAULTDB_TLS_CA": certificates.file("ca.pem")}
    admin = programs.output(paths.VAULTDB, "token", "admin", f"{store.directory}/node0").strip()
    pod = yaml.safe_load(pages.code(SECTION, "yaml", {}))
    plane.api.call("POST", "/api/v1/namespaces/shop/pods?fieldValidation=Strict", {"metadata": {"name": "web"}, "spec": pod})
    audience = pod["volumes"][0]["projected"]["sources"][0]["serviceAccountToken"]["audience"]

    def vaultdb(token, line):
        return programs.run(paths.VAULTDB, *line.split(), VAULTDB_TOKEN=token, **client)

    def publish_keys():
        (tmp_path / "keys").write_bytes(plane.api.call("GET", "/openid/v1/jwks"))

    def renew():
        token = issue(plane, audience)
        (tmp_path / "token").write_text(token)
        return token

    def wait_for_starts(*colors):
        program.wait_until(f"starts with {colors}", programs.WAIT_SECONDS_MAX, lambda: starts.read_text().split() == list(colors))

    lines = [command.removeprefix("vaultdb ") for command, _ in pages.commands(SECTION, {}) if command.startswith("vaultdb ")]
    for line in [*lines, "put shop/web/COLOR red", "put shop/db/PASSWORD secret"]:
        programs.succeeded(vaultdb(admin, line))
    publish_keys()
    first = renew()
    programs.wait_until("the token counts", lambda: vaultdb(first, "get shop/web/COLOR").returncode == 0)
    assert "no grant" in vaultdb(first, "get shop/db/PASSWORD").stderr
    assert "not valid" in vaultdb(issue(plane), "get shop/web/COLOR").stderr, "a token for the API server itself"

    starts = tmp_path / "starts"
    starts.touch()
    _, *arguments, _ = (word.replace("/run/vaultdb", str(tmp_path)) for word in pod["containers"][0]["command"])
    script = ["/bin/sh", "-c", "echo $COLOR$PASSWORD >> starts; exec /bin/sleep 3600"]
    program = Node([paths.VAULTDB, *arguments, *script], tmp_path / "program.log", client).start()
    try:
        wait_for_starts("red")
        renew()
        programs.succeeded(vaultdb(admin, "put shop/web/COLOR green"))
        wait_for_starts("red", "green")

        # The API server signs with the key of this certificate. The old key ends before the pod has a new token.
        certificates.issue("server", "/CN=server")
        plane.start_api_server()
        publish_keys()
        programs.wait_until("the old key has ended", lambda: "not valid" in vaultdb(first, "get shop/web/COLOR").stderr)
        programs.succeeded(vaultdb(admin, "put shop/web/COLOR blue"))
        renew()
        wait_for_starts("red", "green", "blue")
    finally:
        program.kill(signal.SIGTERM)
        print(program.log_tail())
