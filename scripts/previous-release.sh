#!/usr/bin/env bash
# Usage: scripts/previous-release.sh [VERSION]
# Builds a release of scripts/releases.txt, unless that was done before: by default the last one, for the tests of upgrades. Prints
# the reason if it cannot.
set -euo pipefail
cd "$(dirname "$0")/.."

read -r release commit < <(awk -v version="${1:-}" '!/^#/ && (version == "" || $1 == version)' scripts/releases.txt | tail -n 1) || true
if [ -z "${commit:-}" ]; then
    echo "scripts/releases.txt names no release ${1:-yet}"
    exit
fi
target="${CARGO_TARGET_DIR:-target}"
directory="$target/releases/$commit"
if [ -x "$directory/vaultdb" ]; then exit; fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "the history does not contain release $release, commit $commit: it is a shallow clone or a tarball"
    exit
fi
source="$directory/source"
rm -rf "$source"
mkdir -p "$source"
git archive "$commit" | tar -x -C "$source"
# With the build directory and the profile of this tree, it reuses the dependencies that both have.
{
    git show "$commit:Cargo.toml" | awk '/^\[/ { is_dev = /^\[profile\.dev/ } !is_dev'
    # Three crates stay unoptimized. They take most of the time, and an upgrade test has little load.
    awk '/^\[/ { is_dev = /^\[profile\.dev/ } is_dev && !/^vaultdb-(consensus|actors|web)\.opt-level/' Cargo.toml
} >"$source/Cargo.toml"
# Its own crates all depend on vaultdb-kv. With any other number of units than our profile has, they never take the place of ours.
CARGO_BUILD_BUILD_DIR="$(realpath "$target")" cargo build --locked --bin vaultdb --config profile.dev.package.vaultdb-kv.codegen-units=3 \
    --manifest-path "$source/Cargo.toml" --target-dir "$source/target" >&2
cp "$source/target/debug/vaultdb" "$directory/vaultdb"
rm -rf "$source"
