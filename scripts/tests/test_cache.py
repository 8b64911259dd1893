"""The cache serves a fresh checkout only what that checkout would have built itself."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SECONDS_MAX = 120
SCRIPT = "scripts/cached-dependencies.sh"
COPIED = ["rust-toolchain.toml", "scripts/lib/cache.sh", SCRIPT, "scripts/previous-release.sh"]
MANIFEST = """
[package]
name = "vaultdb-kv"
version = "0.1.0"
edition = "2024"
[[bin]]
name = "vaultdb"
path = "src/main.rs"
[dependencies]
library = "1"
[profile.dev]
debug = false
"""
CONFIGURATION = """
[build]
rustc-workspace-wrapper = "scripts/wrapper.sh"
[source.crates-io]
replace-with = "local"
[source.local]
directory = "{registry}"
[net]
offline = true
"""


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o700)


def append(path, text):
    write(path, path.read_text() + text)


class Workspaces(unittest.TestCase):
    """`origin` is a small workspace with one dependency, which has two versions in a local registry."""

    def setUp(self):
        folder = tempfile.TemporaryDirectory(prefix="cache test ")
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.origin = self.folder / "origin"
        self.cache = self.folder / "cache/vaultdb/results"
        self.checkouts = 0
        for version in ("1.0.0", "1.0.1"):
            library = self.folder / "registry" / version
            write(library / "Cargo.toml", f'[package]\nname = "library"\nversion = "{version}"\nedition = "2024"\n')
            write(library / "src/lib.rs", f'pub const VERSION: &str = "{version}";')
            write(library / ".cargo-checksum.json", '{"files": {}}')
        for name in COPIED:
            write(self.origin / name, (ROOT / name).read_text())
        write(self.origin / "Cargo.toml", MANIFEST)
        write(self.origin / "src/main.rs", 'fn main() { print!("{}", library::VERSION) }')
        write(self.origin / "scripts/wrapper.sh", '#!/bin/sh\nexec "$@"\n')
        write(self.origin / ".cargo/config.toml", CONFIGURATION.format(registry=self.folder / "registry"))
        self.run_in(self.origin, "cargo", "generate-lockfile")

    def run_in(self, checkout, *command, **variables):
        inherited = {name: os.environ[name] for name in ("PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME") if name in os.environ}
        variables = inherited | {"XDG_CACHE_HOME": str(self.folder / "cache")} | variables
        done = subprocess.run(command, cwd=checkout, env=variables, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout + done.stderr

    def check_out(self):
        """The files keep their times, so Cargo would take a stored crate of the workspace for up to date."""
        self.checkouts += 1
        return shutil.copytree(self.origin, self.folder / f"checkout {self.checkouts}")

    def another_version_of(self, program):
        """Returns a PATH in which the program prints another version, and otherwise works as before."""
        script = f'#!/bin/sh\ncase " $* " in *" --version "*) echo patched ;; esac\nexec "{shutil.which(program)}" "$@"\n'
        write(self.folder / program / program, script)
        return f"{self.folder / program}:{os.environ['PATH']}"

    def other_environments(self):
        return [
            {"RUSTFLAGS": "-C overflow-checks=off"},
            {"CARGO_PROFILE_DEV_OPT_LEVEL": "1"},
            {"CXXFLAGS": "-O2"},
            {"VAULTDB_CXX": "c++"},
            {"ROCKSDB_PIECES": "0"},
            {"PATH": self.another_version_of("rustc")},
            {"PATH": self.another_version_of("cc")},
        ]


class Dependencies(Workspaces):
    def build(self, checkout, before_saving="true", **variables):
        """Returns the crates that were compiled."""
        script = f'entries="$({SCRIPT} restore debug)"; cargo build --locked; {before_saving}; {SCRIPT} save $entries'
        output = self.run_in(checkout, "bash", "-euc", script, **variables)
        return [line.split()[1] for line in output.splitlines() if line.split()[0] == "Compiling"]

    def is_served(self, checkout, **variables):
        self.run_in(checkout, SCRIPT, "restore", "debug", **variables)
        return (checkout / "target/debug/build").exists()

    def test_a_second_checkout_compiles_only_the_workspace(self):
        self.assertEqual(self.build(self.check_out()), ["library", "vaultdb-kv"])
        second = self.check_out()
        self.assertEqual(self.build(second), ["vaultdb-kv"])
        self.assertEqual(self.run_in(second, "target/debug/vaultdb"), "1.0.1")

    def test_a_changed_lock_file_is_not_served(self):
        self.build(self.check_out())
        second = self.check_out()
        write(second / "Cargo.lock", (second / "Cargo.lock").read_text().replace("1.0.1", "1.0.0"))
        self.assertFalse(self.is_served(second))
        self.assertEqual(self.build(second), ["library", "vaultdb-kv"])
        self.assertEqual(self.run_in(second, "target/debug/vaultdb"), "1.0.0")

    def test_a_changed_flag_or_compiler_is_not_served(self):
        self.build(self.check_out())
        for variables in self.other_environments():
            self.assertFalse(self.is_served(self.check_out(), **variables), variables)
        changes = {"Cargo.toml": "opt-level = 1", ".cargo/config.toml": '[env]\nCFLAGS = "-O2"', "scripts/wrapper.sh": "exit 1"}
        for name, text in changes.items():
            checkout = self.check_out()
            append(checkout / name, text)
            self.assertFalse(self.is_served(checkout), name)
        self.assertTrue(self.is_served(self.check_out()))
        write(self.folder / ".cargo/config.toml", '[build]\nrustflags = ["-C", "opt-level=1"]')
        self.assertFalse(self.is_served(self.check_out()))

    def test_a_folder_that_the_run_has_not_created_is_not_stored(self):
        checkout = self.check_out()
        self.run_in(checkout, SCRIPT, "restore", "debug")
        self.run_in(checkout, "cargo", "build", VAULTDB_CXX="another")
        self.assertEqual(self.build(checkout), [], "Cargo does not notice the other compiler")
        self.assertFalse(self.is_served(self.check_out()))

    def test_nothing_is_stored_if_a_flag_changes_during_the_run(self):
        self.build(self.check_out(), before_saving="echo opt-level = 1 >>Cargo.toml")
        self.assertFalse(self.cache.exists())

    def test_a_damaged_entry_is_built_and_stored_again(self):
        self.build(self.check_out())
        for damage in (lambda data: data[: len(data) // 2], lambda data: data.replace(b"1.0.1", b"6.6.6"), lambda _: b""):
            (entry,) = self.cache.iterdir()
            entry.write_bytes(damage(entry.read_bytes()))
            self.assertEqual(self.build(self.check_out()), ["library", "vaultdb-kv"])
        self.assertTrue(self.is_served(self.check_out()))

    def test_a_cache_that_cannot_be_written_fails_no_build(self):
        write(self.folder / "cache", "a file is in the way")
        self.assertEqual(self.build(self.check_out()), ["library", "vaultdb-kv"])


class PreviousRelease(Workspaces):
    def setUp(self):
        super().setUp()
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false"]
        for arguments in (["init"], ["add", "."], ["commit", "--message", "release"]):
            self.run_in(self.origin, *git, *arguments)
        self.commit = self.run_in(self.origin, "git", "rev-parse", "HEAD").strip()
        write(self.origin / "scripts/releases.txt", f"0.1.0 {self.commit}\n")

    def is_compiled(self, checkout, **variables):
        output = self.run_in(checkout, "scripts/previous-release.sh", **variables)
        self.assertEqual(self.run_in(checkout, f"target/releases/{self.commit}/vaultdb"), "1.0.1")
        return "Compiling" in output

    def test_it_is_compiled_again_only_for_another_flag_or_compiler(self):
        self.assertTrue(self.is_compiled(self.check_out()))
        self.assertFalse(self.is_compiled(self.check_out()))
        self.assertTrue(self.is_compiled(self.check_out(), RUSTFLAGS="-C overflow-checks=off"))
        self.assertTrue(self.is_compiled(self.check_out(), PATH=self.another_version_of("rustc")))
        append(self.origin / "Cargo.toml", "opt-level = 1")
        self.assertTrue(self.is_compiled(self.check_out()))


class SizeLimit(Workspaces):
    def call(self, script):
        self.run_in(self.origin, "bash", "-euo", "pipefail", "-c", f". scripts/lib/cache.sh; {script}", CACHE_MIB_MAX="1")
        return sorted(entry.name.split(".")[0] for entry in self.cache.iterdir())

    def test_the_entry_that_was_unused_for_longest_is_removed(self):
        (self.origin / "file").write_bytes(bytes(400 << 10))
        for age, name in ((200, "first"), (100, "second")):
            self.call(f'echo file | cache_store {name} .; touch --date "-{age} seconds" "$CACHE"/{name}.*')
        self.assertEqual(self.call("cache_fetch first .; echo file | cache_store third ."), ["first", "third"])

    def test_one_command_empties_the_cache(self):
        self.call("cache_store entry . </dev/null")
        self.run_in(ROOT, "make", "clean-cache")
        self.assertEqual(list((self.folder / "cache").iterdir()), [])
