"""With VAULTDB_BINARY, `make` runs that program and compiles nothing."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def make(binary, *arguments):
    return subprocess.run(
        ["make", *arguments], cwd=ROOT, env={"PATH": os.environ["PATH"], "VAULTDB_BINARY": str(binary)},
        capture_output=True, text=True, timeout=60, check=False,
    )


class GivenBinary(unittest.TestCase):
    def test_no_target_that_runs_the_server_compiles_it(self):
        for target in ("dev", "run", "demo", "demo-svg", "compose-test", "memory-test", "pods-test", "etcd-suite", "dist", "dist-test"):
            self.assertIn("cargo build", make("", "--dry-run", target).stdout, target)
            plan = make("/bin/true", "--dry-run", target)
            self.assertEqual(plan.returncode, 0, plan.stderr)
            self.assertNotIn("cargo build", plan.stdout, target)

    def test_the_node_does_not_get_the_variable(self):
        with tempfile.TemporaryDirectory(prefix="given binary ") as folder:
            binary = Path(folder, "vaultdb")
            binary.write_text('#!/bin/sh\necho "${VAULTDB_BINARY-unset}" "$@"\n')
            binary.chmod(0o700)
            self.assertEqual(make(binary, "dev").stdout, "unset dev --nodes 5\n")
            self.assertEqual(make("", "run", f"VAULTDB_BINARY={binary}").stdout, "unset -id node0 ./data/node0\n")

    def test_a_wrong_path_is_named(self):
        for path in ("no/such/file", "scripts", "README.md"):
            result = make(path, "dev")
            self.assertNotEqual(result.returncode, 0)
            self.assertIn(f"VAULTDB_BINARY={path} is not an executable file", result.stderr)
