"""Runs install-deps.sh with a PATH that has only fake programs, so nothing is installed."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "install-deps.sh"
LINUX = {"uname": "echo Linux", "id": "echo 1000", "cargo": ""}
COMPILERS = {"cc": "", "g++": "", "libclang.so": ""}
ROOT = {"id": "echo 0"}
APT = {"apt-get": 'echo "$@"'}


def install_deps(programs, *arguments, **variables):
    """`programs` has the shell code of each program on the machine."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "env").symlink_to(shutil.which("env"))
        for name, code in (LINUX | programs).items():
            Path(folder, name).write_text(f"#!/bin/sh\n{code}\n")
            Path(folder, name).chmod(0o700)
        return subprocess.run(
            [shutil.which("bash"), SCRIPT, *arguments], env={"PATH": folder, "LIBCLANG_PATH": folder, **variables},
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False,
        )


class InstallDeps(unittest.TestCase):
    def assert_ends(self, result, code, message):
        self.assertEqual(result.returncode, code, result.stderr)
        self.assertTrue(result.stderr.endswith(f"{message}\n"), result.stderr)

    def test_each_system_is_told_its_own_command(self):
        for command in (
            "apt-get install g++ libclang-dev",
            "dnf install gcc-c++ clang-devel",
            "pacman -S gcc clang",
            "apk add build-base clang-dev",
            "zypper install gcc-c++ clang-devel",
        ):
            self.assert_ends(install_deps({command.split()[0]: ""}), 1, command)
        self.assert_ends(install_deps({}), 1, "install g++ libclang")

    def test_macos_needs_only_apples_tools(self):
        self.assert_ends(install_deps({"uname": "echo Darwin", "xcode-select": "exit 2"}), 1, "xcode-select --install")
        self.assert_ends(install_deps({"uname": "echo Darwin", "xcode-select": ""}), 0, "brew install ccache")

    def test_optional_tools_never_stop_the_build(self):
        for system in ({}, {"dnf": ""}, APT, APT | {"sudo": "exit 1"}, ROOT | {"apt-get": "exit 100"}):
            self.assert_ends(install_deps(COMPILERS | system), 0, "install clang ccache")

    def test_a_machine_with_clang_needs_nothing_else(self):
        result = install_deps(ROOT | APT | {"cc": "", "clang++": "", "libclang.so": "", "ccache": ""})
        self.assertEqual((result.returncode, result.stdout, result.stderr), (0, "", ""))

    def test_root_installs_with_apt(self):
        result = install_deps(ROOT | APT)
        self.assertEqual(result.returncode, 0)
        self.assertRegex(result.stdout, r"install .* g\+\+ libclang-dev\ninstall .* clang ccache\n")

    def test_a_failed_installation_names_what_is_missing(self):
        self.assert_ends(install_deps(ROOT | {"apt-get": "exit 100"}), 1, "apt-get install g++ libclang-dev")

    def test_only_debian_is_told_debians_names(self):
        self.assert_ends(install_deps(COMPILERS | APT, "--kubernetes"), 1, "install python3-venv iproute2 openssl")
        self.assert_ends(install_deps(COMPILERS | {"dnf": ""}, "--kubernetes"), 1, "programs: python3 ip openssl")

    def test_the_demo_needs_no_compiler_if_it_is_given_a_binary(self):
        tools = dict.fromkeys(("python3", "ip", "openssl", "curl"), "")
        self.assert_ends(install_deps(tools, "--containers"), 1, "install g++ libclang")
        result = install_deps(tools, "--containers", VAULTDB_BINARY="vaultdb")
        self.assertEqual((result.returncode, result.stderr), (0, ""))
