# shellcheck shell=bash
# Lets a tier leave out a step that has passed with the same inputs. It replaces four functions of steps.sh, and needs cache.sh.
#
# The tier's script defines `inputs_of NAME`. That prints a description of all that the step depends on, or fails if the step must always
# run. A pass is an empty entry of the cache, which is named after the hash of that description.

# list_files PATH...: prints the files that git does not ignore, also those that are not committed. Each name ends with a zero byte.
list_files() {
    local file
    git ls-files -z --cached --others --exclude-standard -- "$@" | LC_ALL=C sort --zero-terminated --unique |
        while IFS= read -r -d '' file; do
            if [ -f "$file" ]; then printf '%s\0' "$file"; fi
        done
}

describe_files() {
    list_files "$@" | xargs --null --no-run-if-empty sha256sum
    list_files "$@" | xargs --null --no-run-if-empty stat --format %A
}

# Unlike the contents of the files, their times of change also reveal an edit that was undone.
describe_edits() { list_files . | xargs --null --no-run-if-empty stat --format '%n %z' | digest; }

# The scripts pin the versions of all other programs that they download.
describe_tools() {
    describe_toolchain
    uname --kernel-release --machine
    id --user
    python3 --version
    dpkg-query --show 2>/dev/null || true
    # These variables replace a program, or change what a test does.
    env | { grep -E '^(COMPARED_ETCD=|PREVIOUS_BINARY=|[A-Z]+_PROGRAMS=|PROPTEST_|PYTEST_|VAULTDB_)' || true; } | LC_ALL=C sort
}

entry_of_pass() {
    local inputs
    inputs="$(inputs_of "$1")" || return
    echo "passed-$1@$({ echo "$inputs"; describe_tools; } | digest)"
}

# has_passed ENTRY: a CI service runs every step, and whoever names a step wants it to run.
has_passed() { [[ -z "${CI:-}" && -z "${STEPS:-}" ]] && cache_has "$1"; }

forget_passes() { rm -f "$CACHE/passed-$1@"* 2>/dev/null || true; }

# remember_pass NAME ENTRY: ENTRY was computed before the step. It describes what was tested only if nothing has changed since.
remember_pass() {
    if [[ "$(describe_edits)" == "$EDITS_AT_START" && "$(entry_of_pass "$1")" == "$2" ]]; then cache_store "$2" . </dev/null; fi
}

EDITS_AT_START="$(describe_edits)"
