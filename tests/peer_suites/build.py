"""Compiles a suite from Debian's packages. Go's -overlay adds our files and the edited ones, so the packages stay as they are."""

import fcntl
import json
import subprocess
from dataclasses import dataclass
from pathlib import Path

import go_source
from suites import SERIES, Suite

HERE = Path(__file__).resolve().parent
# Without optimizations and debug information, the build takes a fraction of the time.
FLAGS = ["-vet=off", "-trimpath", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w"]
# A build that hangs must end before the step does, whose timeout would stop a release.
BUILD_SECONDS_MAX = 1800


class BuildFailed(Exception):
    pass


@dataclass(frozen=True)
class Test:
    package: str
    function: str
    program: Path
    # Tests find their certificates relative to this folder.
    folder: Path
    seconds_max: int

    @property
    def name(self) -> str:
        return f"{self.package}.{self.function}"


class Build:
    def __init__(self, suite: Suite, debian: Path, output: Path) -> None:
        self.suite = suite
        self.debian = debian
        self.output = output
        self.gopath = debian / "usr/share/gocode"
        self.root = self.gopath / "src" / suite.root

    def other_releases(self) -> list[str]:
        """The packages that Debian has moved to another series."""
        versions = dict(line.split() for line in (self.debian / "versions").read_text().splitlines())
        return [f"{name} {versions[name]}" for name, series in SERIES.items() if not versions[name].startswith(f"{series}.")]

    def tests(self) -> list[Test]:
        """Compiles what has changed."""
        self.output.mkdir(parents=True, exist_ok=True)
        with open(self.output / "lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.compile(self.write_overlay())
        return [test for package in self.suite.packages for test in self.tests_of(package)]

    def write_overlay(self) -> Path:
        files = {self.root / path: "" for path in self.suite.left_out}
        for path in self.suite.sufficient:
            files |= {file: "" for file in (self.root / path).parent.glob("*.go") if file != self.root / path}
        files |= {self.gopath / "src/vaultdb/launcher" / file.name: str(file) for file in HERE.glob("launcher/*.go")}
        files |= {self.root / self.suite.joined / f"our_{file.name}": str(file) for file in HERE.glob(f"{self.suite.name}/*.go")}
        for path, rules in self.suite.rules.items():
            try:
                source = (self.root / path).read_text()
                for rule in rules:
                    source = rule(source)
            except (FileNotFoundError, go_source.Mismatch) as error:
                raise BuildFailed(f"{path}: {error}") from error
            edited = self.output / "edited" / path
            edited.parent.mkdir(parents=True, exist_ok=True)
            edited.write_text(source)
            files[self.root / path] = str(edited)
        overlay = self.output / "overlay.json"
        overlay.write_text(json.dumps({"Replace": {str(path): file for path, file in files.items()}}))
        return overlay

    def compile(self, overlay: Path) -> None:
        go = (self.debian / "usr/bin/go").resolve()
        # Go has no variable that turns its telemetry off.
        telemetry = self.output / ".config/go/telemetry/mode"
        telemetry.parent.mkdir(parents=True, exist_ok=True)
        telemetry.write_text("off")
        variables = {"HOME": self.output, "GOROOT": go.parent.parent, "GOPATH": self.gopath, "GOCACHE": self.debian / "go-build"}
        variables |= {"GO111MODULE": "off", "GOPROXY": "off", "GOTOOLCHAIN": "local", "CGO_ENABLED": "0", "GOGC": "400"}
        packages = [f"{self.suite.root}/{package}" for package in self.suite.packages]
        command = [go, "test", "-c", *FLAGS, f"-overlay={overlay}", "-o", f"{self.output}/", *packages]
        result = subprocess.run(command, env=variables, cwd=self.output, capture_output=True, text=True, timeout=BUILD_SECONDS_MAX)
        if result.returncode != 0:
            raise BuildFailed(result.stdout + result.stderr)

    def tests_of(self, package: str) -> list[Test]:
        folder = self.root / package
        program = self.output / f"{folder.name}.test"
        command = [program, "-test.list=^(Test|Example)"]
        listed = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True, timeout=300)
        functions = [line for line in listed.stdout.splitlines() if line.startswith(("Test", "Example"))]
        if self.suite.store_functions:
            users = go_source.users_of(self.suite.store_functions, (file.read_text() for file in folder.glob("*_test.go")))
            functions = [function for function in functions if function in users]
        if not functions:
            raise BuildFailed(f"{package} has no tests that start a store")
        return [Test(package, function, program, folder, self.suite.test_seconds_max) for function in functions]
