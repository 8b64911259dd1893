#!/usr/bin/env bash
# Shares compiled dependencies between checkouts. The crates of the workspace are never stored, so every checkout compiles its own source.
#
#   cached-dependencies.sh restore FOLDER...   creates each folder of a profile, such as debug, from the cache, unless the folder exists
#   cached-dependencies.sh save ENTRY...       stores the dependencies of the folders that `restore` has created and printed as entries
#
# Cargo does not notice every change of a compiler. So a run stores only folders that it has created itself: nobody knows what else has
# been built in an older one.
set -euo pipefail
cd "$(dirname "$0")/.."
# The cache needs GNU's tools.
[ "$(uname -s)" = Linux ] || exit 0
. scripts/lib/cache.sh

TARGET="${CARGO_TARGET_DIR:-target}"
# This file lists what the folder had when it was last stored.
UNITS_FILE=.cache-units

describe_workspace() {
    local manifests
    mapfile -t manifests < <(cargo metadata --no-deps --format-version 1 | grep -oP '"manifest_path":"\K[^"]+')
    cat Cargo.lock Cargo.toml "${manifests[@]}" scripts/cached-dependencies.sh
}

entry_for() { echo "dependencies-$1@$({ describe_toolchain; describe_build_scripts; describe_workspace; } | digest)"; }

# units_in DIRECTORY: prints the folder build/NAME/HASH of each compilation of a package that the lock file takes from a registry.
units_in() {
    find "$1/build" -mindepth 2 -maxdepth 2 -printf 'build/%P\n' | LC_ALL=C sort | awk -F '["/]' '
        FILENAME == "Cargo.lock" { if (/^name = /) name = $2; else if (/^source = /) is_dependency[name] = 1; next }
        $2 in is_dependency
    ' Cargo.lock -
}

restore() {
    local directory="$TARGET/$1" entry unpacked
    [ ! -e "$directory" ] || return 0
    entry="$(entry_for "$1")"
    mkdir -p "$TARGET"
    # Backup programs leave out a directory with this file. Cargo writes it only if it creates the directory itself.
    [ -e "$TARGET/CACHEDIR.TAG" ] || echo "Signature: 8a477f597d28d172789f06886806bc55" >"$TARGET/CACHEDIR.TAG"
    unpacked="$directory.$$"
    rm -rf "$unpacked"
    mkdir "$unpacked"
    if cache_fetch "$entry" "$unpacked"; then
        echo "cache: $directory has its dependencies from $CACHE" >&2
    else
        find "$unpacked" -mindepth 1 -delete
    fi
    # Another build may have created the directory meanwhile.
    if mv --no-target-directory "$unpacked" "$directory" 2>/dev/null; then echo "$entry"; else rm -rf "$unpacked"; fi
}

save() (
    local entry="$1" folder directory units
    folder="${entry#dependencies-}"
    folder="${folder%@*}"
    directory="$TARGET/$folder"
    [ -d "$directory/build" ] || return 0
    # The lock file or a compiler may have changed during the run.
    [ "$(entry_for "$folder")" = "$entry" ] || return 0
    # Cargo holds this lock during a build.
    exec 9>>"$directory/.cargo-build-lock"
    flock 9
    units="$(units_in "$directory")"
    [ -n "$units" ] || return 0
    if cache_has "$entry" && [ "$(cat "$directory/$UNITS_FILE" 2>/dev/null)" = "$units" ]; then return 0; fi
    echo "$units" >"$directory/$UNITS_FILE"
    cache_store "$entry" "$directory" <<<"$UNITS_FILE"$'\n'"$units"
)

case "${1:-}" in
restore | save) for argument in "${@:2}"; do "$1" "$argument"; done ;;
*) echo "usage: cached-dependencies.sh restore FOLDER... | save ENTRY..." >&2; exit 2 ;;
esac
