"""check_parsers.py with the real Cargo, and a registry on loopback."""

import json
import os
import subprocess
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SECONDS_MAX = 60


class Registry(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Index)
        self.releases = {"parser": ["0.2.1", "1.2.0"], "other": ["1.0.0"]}
        self.is_down = False


class Index(BaseHTTPRequestHandler):
    server: Registry

    def do_GET(self) -> None:
        name = self.path.rsplit("/", 1)[1]
        versions = self.server.releases.get(name, [])
        entries = [{"name": name, "vers": version, "deps": [], "cksum": "0" * 64, "features": {}} for version in versions]
        body = "\n".join(map(json.dumps, entries or [{"dl": "http://127.0.0.1/unused"}])).encode()
        self.send_response(503 if self.server.is_down else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


class CheckParsers(unittest.TestCase):
    def setUp(self) -> None:
        self.registry = Registry()
        threading.Thread(target=self.registry.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(self.registry.server_close)
        self.addCleanup(self.registry.shutdown)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.project = Path(folder.name)
        (self.project / "scripts").mkdir()
        (self.project / "lib.rs").touch()
        self.environment = os.environ | {
            "CARGO_HOME": str(self.project / "home"),
            "CARGO_REGISTRIES_LOCAL_INDEX": f"sparse+http://127.0.0.1:{self.registry.server_port}/",
            "CARGO_NET_OFFLINE": "false",
            "CARGO_NET_RETRY": "0",
            "no_proxy": "127.0.0.1",
        }
        self.lock("1")

    def lock(self, requirement: str) -> None:
        manifest = self.project / "Cargo.toml"
        manifest.write_text(f"""
            package = {{ name = "example", version = "0.1.0", edition = "2021" }}
            lib = {{ path = "lib.rs" }}
            workspace = {{}}
            [dependencies]
            parser = {{ version = "{requirement}", registry = "local" }}
            old_parser = {{ package = "parser", version = "0.2", registry = "local" }}
            other = {{ version = "1", registry = "local" }}
        """)
        command = ["cargo", "generate-lockfile", "--quiet", "--manifest-path", str(manifest)]
        subprocess.run(command, cwd=ROOT, env=self.environment, timeout=SECONDS_MAX, check=True)

    def check(self, code: int, *messages: str, listed: str = "# A comment.\n\nparser\n") -> None:
        (self.project / "scripts/parsers.txt").write_text(listed)
        before = (self.project / "Cargo.lock").read_text()
        done = subprocess.run(
            [ROOT / "scripts/check_parsers.py", self.project], env=self.environment,
            capture_output=True, text=True, timeout=SECONDS_MAX, check=False,
        )
        self.assertEqual(done.returncode, code, done.stderr)
        for message in messages:
            self.assertIn(message, done.stderr)
        self.assertEqual((self.project / "Cargo.lock").read_text(), before)

    def test_other_crates_and_incompatible_or_unfinished_releases_pass(self) -> None:
        self.registry.releases["parser"] += ["0.3.0", "1.3.0-rc.1", "2.0.0"]
        self.registry.releases["other"] += ["1.0.1"]
        self.check(0)

    def test_a_compatible_release_fails_with_the_command_that_takes_it(self) -> None:
        self.registry.releases["parser"] += ["1.10.0+spec-1.1", "2.0.0"]
        self.check(1, "parser 1.2.0 -> 1.10.0+spec-1.1", "cargo update parser@1.2.0\n")

    def test_each_locked_version_of_a_crate_is_checked(self) -> None:
        self.registry.releases["parser"] += ["0.2.2", "1.2.1"]
        self.check(1, "parser 0.2.1 -> 0.2.2", "parser 1.2.0 -> 1.2.1")

    def test_a_pin_hides_no_release(self) -> None:
        self.lock("=1.2.0")
        self.registry.releases["parser"] += ["1.2.1", "2.0.0"]
        self.check(1, "parser 1.2.0 -> 1.2.1")

    def test_an_exception_has_a_reason_and_covers_one_release(self) -> None:
        self.registry.releases["parser"] += ["1.2.1"]
        self.check(2, "because REASON", listed="parser except 1.2.1")
        self.check(0, listed="parser except 1.2.1 because it does not compile")
        self.registry.releases["parser"] += ["1.2.2"]
        self.check(1, "1.2.0 -> 1.2.2", listed="parser except 1.2.1 because it does not compile")

    def test_a_name_that_is_not_locked_is_an_error(self) -> None:
        self.check(2, "names praser, which Cargo.lock does not have", listed="parser\npraser\n")

    def test_a_registry_that_is_down_is_an_error(self) -> None:
        self.registry.is_down = True
        self.check(2, "nothing was checked")

    def test_cached_answers_do_not_pass(self) -> None:
        self.environment["CARGO_NET_OFFLINE"] = "true"
        self.check(2, "nothing was checked")

    def test_the_list_of_the_project_names_only_locked_crates(self) -> None:
        lines = (ROOT / "scripts/parsers.txt").read_text().splitlines()
        locked = (ROOT / "Cargo.lock").read_text()
        self.assertEqual([line for line in lines if line and line[0] != "#" and f'name = "{line.split()[0]}"' not in locked], [])
