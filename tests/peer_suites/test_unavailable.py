"""Packages of Debian unstable that cannot be downloaded or compiled give a warning, and stop no release."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from suites import SERIES

HERE = Path(__file__).resolve().parent


class Unavailable(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def warning(self) -> str:
        variables = {"PATH": os.environ["PATH"], "VAULTDB_BINARY": "/bin/true", "DEBIAN_MIRROR": f"file:{self.folder}/no-mirror"}
        for name in ("XDG_CACHE_HOME", "CARGO_TARGET_DIR", "TEST_WARNINGS", "SKIPPED_TESTS"):
            variables[name] = str(self.folder / name)
        done = subprocess.run([HERE / "run.sh", "etcd"], env=variables, capture_output=True, text=True, timeout=120, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertFalse((self.folder / "SKIPPED_TESTS").exists())
        return (self.folder / "TEST_WARNINGS").read_text()

    def test_a_failed_download_is_a_warning(self) -> None:
        self.assertIn("cannot be downloaded", self.warning())

    def test_packages_without_the_expected_files_are_a_warning(self) -> None:
        packages = self.folder / "XDG_CACHE_HOME/vaultdb/unstable-golang-go"
        packages.mkdir(parents=True)
        (packages / "versions").write_text("".join(f"{name} {series}.0\n" for name, series in SERIES.items()))
        self.assertIn("does not compile", self.warning())
