# shellcheck shell=bash
# Lets a tier skip a step that has passed with the same inputs. It replaces two functions of steps.sh, and needs cache.sh.
#
# The tier's script defines `inputs_of NAME`. That prints a description of all that the step depends on, or fails if the step must always
# run. A pass is an empty entry of the cache, which is named after the hash of that description.

# describe_files PATH...: prints the hashes and names of the files that git does not ignore, as they are now.
describe_files() {
    local file
    git ls-files -z --cached --others --exclude-standard -- "$@" | LC_ALL=C sort --zero-terminated --unique |
        while IFS= read -r -d '' file; do
            if [ -f "$file" ]; then printf '%s\0' "$file"; fi
        done | xargs --null --no-run-if-empty sha256sum
}

# The scripts pin the versions of all other programs that they download.
describe_tools() {
    describe_toolchain
    uname --kernel-release --machine
    id --user
    python3 --version
    dpkg-query --show 2>/dev/null || true
    # These variables replace a program, or change what a test does.
    env | { grep -E '^(COMPARED_ETCD=|PREVIOUS_BINARY=|[A-Z]+_PROGRAMS=|PROPTEST_|VAULTDB_)' || true; } | LC_ALL=C sort
}

entry_of_pass() {
    local inputs
    inputs="$(inputs_of "$1")" || return
    echo "passed-$1-$({ echo "$inputs"; describe_tools; } | digest)"
}

has_passed() {
    local entry
    entry="$(entry_of_pass "$1")" && cache_has "$entry"
}

remember_pass() {
    local entry
    entry="$(entry_of_pass "$1")" || return 0
    # The step may have tested other files than the entry describes, if somebody has edited the tree during the run.
    if [ "$(describe_files . | digest)" = "$TREE_AT_START" ]; then cache_store "$entry" . </dev/null; fi
}

TREE_AT_START="$(describe_files . | digest)"
