"""Installs the client in each documented way. Needs git, and a Python that has pip and hatchling."""

import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

SOURCE = pathlib.Path(__file__).resolve().parent
PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "--no-cache-dir"]
OFFLINE = ["--no-index", "--no-build-isolation"]
SECONDS_MAX = 120


class Install(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = pathlib.Path(directory.name)
        self.folder = self.directory / "repository/clients/python"
        shutil.copytree(SOURCE, self.folder)

    def output(self, *command: object) -> str:
        done = subprocess.run(list(map(str, command)), cwd=self.directory, capture_output=True, text=True, timeout=SECONDS_MAX)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def install(self, what: object) -> None:
        self.output(*PIP, "install", *OFFLINE, "--target", "site", what)
        site = self.directory / "site"
        version = re.findall(r'^version = "(.*)"', (SOURCE / "../../Cargo.toml").read_text(), re.MULTILINE)[0]
        self.assertEqual({path.name for path in site.iterdir()}, {"vaultdb", f"vaultdb_client-{version}.dist-info"})
        self.assertTrue((site / "vaultdb/py.typed").is_file())
        program = "import sys; sys.path.insert(0, 'site'); import vaultdb; print(vaultdb.Client.watch.__name__)"
        self.assertEqual(self.output(sys.executable, "-I", "-c", program), "watch\n")

    def test_from_the_folder(self) -> None:
        self.install(self.folder)

    def test_from_a_wheel(self) -> None:
        self.output(*PIP, "wheel", *OFFLINE, self.folder)
        self.install(*self.directory.glob("*-py3-none-any.whl"))

    def test_from_a_git_url(self) -> None:
        repository = self.directory / "repository"
        git = ["git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"]
        for arguments in (["init"], ["add", "."], ["commit", "--message", "client"]):
            self.output(*git, *arguments)
        self.install(f"git+{repository.as_uri()}#subdirectory=clients/python")
