#!/usr/bin/env bash
# Usage: scripts/previous-release.sh [VERSION]
# Builds a release of scripts/releases.txt, unless that was done before: by default the last one, for tests/cluster/upgrade.rs. Prints
# the reason if it cannot.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/build-env.sh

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
# Its dependencies have other features than those of this tree, so they are compiled again: without optimization, which is much
# quicker. RocksDB keeps its flags and comes from ccache.
CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 cargo build --locked --bin vaultdb --config 'profile.dev.package."*".opt-level=0' \
    --manifest-path "$source/Cargo.toml" --target-dir "$source/target" >&2
cp "$source/target/debug/vaultdb" "$directory/vaultdb"
rm -rf "$source"
