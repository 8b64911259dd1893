# shellcheck shell=bash
# Keeps results of builds and tests in the user's cache directory, where all checkouts share them. docs/internals/builds.md explains it.
#
# The name of an entry contains a hash of all that affects its content. So an entry is never outdated, and any entry may be deleted.
# Each entry also has a checksum. RocksDB's build script runs again if the clone has another path, and its objects then come from ccache.

CACHE=${XDG_CACHE_HOME:-~/.cache}/vaultdb/results
CACHE_MIB_MAX="${CACHE_MIB_MAX:-8192}"
if [[ ! "$CACHE_MIB_MAX" =~ ^(0|[1-9][0-9]{0,8})$ ]]; then
    echo "CACHE_MIB_MAX is \"$CACHE_MIB_MAX\", but must be a number of MiB, such as 8192" >&2
    exit 2
fi
# A temporary file of this age belongs to a process that was killed.
CACHE_TEMPORARY_MINUTES_MAX=60

# These variables change what Cargo, rustc or the build script of a dependency produces.
BUILD_VARIABLES='^(CARGO_(BUILD_|PROFILE_|TARGET_.*_|ENCODED_|INCREMENTAL)|RUST(C|FLAGS|DOCFLAGS)|VAULTDB_CXX'
BUILD_VARIABLES+='|((HOST|TARGET)_)?(CC|CXX|AR|CFLAGS|CXXFLAGS|CPPFLAGS|LDFLAGS|CXXSTDLIB)[_=]|CRATE_CC_|(C|CPLUS)_INCLUDE_PATH|CPATH'
BUILD_VARIABLES+='|ROCKSDB_|LZ4_|ZSTD_|LIBCLANG_|CLANG_PATH|BINDGEN_)'

digest() { sha256sum | cut -c -32; }

# Prints the compilers and their settings outside of this tree. A program that is missing prints nothing.
describe_toolchain() {
    local program directory
    "${RUSTC:-rustc}" --version --verbose
    for program in cargo "${CC:-cc}" "${CXX:-}" "${VAULTDB_CXX:-}" clang++ g++ ldd; do
        # shellcheck disable=SC2086 # The variables may contain arguments.
        if [ -n "$program" ]; then $program --version 2>/dev/null || true; fi
    done
    env | { grep -E "$BUILD_VARIABLES" || true; } | LC_ALL=C sort
    # Cargo also reads its configuration in its home, and in every directory above the workspace.
    directory=${CARGO_HOME:-~/.cargo}
    cat "$directory"/config{,.toml} 2>/dev/null || true
    directory="$PWD"
    while [ -n "$directory" ]; do
        directory="${directory%/*}"
        cat "$directory"/.cargo/config{,.toml} 2>/dev/null || true
    done
}

# Prints Cargo's configuration in this tree, the wrappers of the compilers that it names, and this file.
describe_build_scripts() {
    local wrappers
    mapfile -t wrappers < <(grep -oP '"\Kscripts/[^"]+' .cargo/config.toml)
    cat .cargo/config.toml "${wrappers[@]}" scripts/lib/cache.sh
}

checksum_of() { cksum <"$1" | tr ' ' -; }

cache_has() { compgen -G "$CACHE/$1.*.tar" >/dev/null; }

# cache_fetch NAME DIRECTORY: unpacks the entry into the directory. If it fails, the directory may have a part of the entry.
cache_fetch() {
    local archive
    for archive in "$CACHE/$1".*.tar; do
        [ -e "$archive" ] || continue
        if [ "$archive" != "$CACHE/$1.$(checksum_of "$archive").tar" ]; then
            echo "cache: removing $archive, which is damaged" >&2
            rm -f "$archive"
            continue
        fi
        # The entries that were used last are removed last.
        touch -c "$archive" 2>/dev/null || true
        tar --extract --no-same-owner --file "$archive" --directory "$2"
        return
    done
    return 1
}

# cache_store NAME DIRECTORY: replaces the entry with the files that standard input lists. A failure is reported, but is no error.
cache_store() {
    local temporary="$CACHE/$1.$$.temporary" archive
    # Cargo compares the times of files, and only this format keeps their fractions of a second.
    if mkdir -p "$CACHE" && tar --create --format posix --file "$temporary" --directory "$2" --files-from - &&
        archive="$CACHE/$1.$(checksum_of "$temporary").tar" && rm -f "$CACHE/$1".*.tar && mv "$temporary" "$archive"; then
        cache_trim
    else
        echo "cache: continuing without storing $1 in $CACHE" >&2
        rm -f "$temporary" 2>/dev/null || true
    fi
}

# Removes the entries that were not used for the longest time, until the others fit into the limit.
cache_trim() {
    find "$CACHE" -name '*.temporary' -mmin "+$CACHE_TEMPORARY_MINUTES_MAX" -delete || true
    find "$CACHE" -name '*.tar' -printf '%T@ %s %p\n' | sort --reverse --numeric-sort |
        awk -v bytes_max=$((CACHE_MIB_MAX << 20)) '(bytes += $2) > bytes_max + 0 { sub(/^[^ ]* [^ ]* /, ""); print }' |
        xargs --delimiter '\n' rm -f || true
}
