#!/usr/bin/env bash
# Usage: scripts/previous-release.sh [VERSION]
# Provides the binary of a release of scripts/releases.txt: by default the last one, for the tests of upgrades. It is built unless the
# cache has it. Prints the reason if that is not possible.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib/cache.sh

# With the profile of this tree, the release reuses the dependencies that both have.
profile() {
    # Three crates stay unoptimized. They take most of the time, and an upgrade test has little load.
    awk '/^\[/ { is_dev = /^\[profile\.dev/ } is_dev && !/^vaultdb-(consensus|actors|web)\.opt-level/' Cargo.toml
}

build() {
    local source="$1/source"
    mkdir "$source"
    git archive "$commit" | tar -x -C "$source"
    {
        git show "$commit:Cargo.toml" | awk '/^\[/ { is_dev = /^\[profile\.dev/ } !is_dev'
        profile
    } >"$source/Cargo.toml"
    # Its own crates all depend on vaultdb-kv. With any other number of units than our profile has, they never take the place of ours.
    CARGO_BUILD_BUILD_DIR="$(realpath "$target")" cargo build --locked --bin vaultdb --config profile.dev.package.vaultdb-kv.codegen-units=3 \
        --manifest-path "$source/Cargo.toml" --target-dir "$source/target" >&2
    cp "$source/target/debug/vaultdb" "$1/vaultdb"
}

read -r release commit < <(awk -v version="${1:-}" '!/^#/ && (version == "" || $1 == version)' scripts/releases.txt | tail -n 1) || true
if [ -z "${commit:-}" ]; then
    echo "scripts/releases.txt names no release ${1:-yet}"
    exit
fi
target="${CARGO_TARGET_DIR:-target}"
directory="$target/releases/$commit"
if [ -x "$directory/vaultdb" ]; then exit; fi

# The binary gets its name only once it is complete.
work="$directory/work"
rm -rf "$work"
mkdir -p "$work"
trap 'rm -rf "$work"' EXIT
# The commit determines the source and the lock file.
entry="release-$release-$({ echo "$commit"; profile; describe_toolchain; describe_build_scripts; cat scripts/previous-release.sh; } | digest)"
if ! cache_fetch "$entry" "$work"; then
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "the history does not contain release $release, commit $commit: it is a shallow clone or a tarball"
        exit
    fi
    build "$work"
    cache_store "$entry" "$work" <<<vaultdb
fi
mv "$work/vaultdb" "$directory/vaultdb"
