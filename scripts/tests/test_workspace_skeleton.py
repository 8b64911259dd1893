"""The layer of the dependencies in the Dockerfile fits the workspace, and outlasts a change of the code."""

import json
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SECONDS_MAX = 60


def packages(workspace: Path) -> dict[str, object]:
    command = ["cargo", "metadata", "--no-deps", "--format-version=1", f"--manifest-path={workspace}/Cargo.toml"]
    text = subprocess.check_output(command, cwd=ROOT, text=True, timeout=SECONDS_MAX)
    metadata = json.loads(text.replace(f'"{workspace}/', '"'))
    return {package["name"]: (package["dependencies"], package["targets"]) for package in metadata["packages"]}


def contents(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class Skeleton(unittest.TestCase):
    def skeleton_of(self, workspace: Path) -> Path:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        skeleton = Path(folder.name).resolve()
        subprocess.run([ROOT / "scripts/workspace-skeleton.sh", skeleton], cwd=workspace, timeout=SECONDS_MAX, check=True)
        return skeleton

    def test_cargo_finds_the_same_packages_and_targets(self) -> None:
        self.assertEqual(packages(self.skeleton_of(ROOT)), packages(ROOT))

    def test_changed_and_new_sources_leave_it_the_same(self) -> None:
        workspace = self.skeleton_of(ROOT)
        before = contents(workspace)
        (workspace / "src/main.rs").write_text("mod new;")
        (workspace / "src/new.rs").touch()
        self.assertEqual(contents(self.skeleton_of(workspace)), before)
