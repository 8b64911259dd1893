#!/usr/bin/env bash
# Runs every check and test that this machine supports, or with --rust only the tests of cargo. Continues after a failure. The last
# lines list the duration of each step, each test that was skipped, and the steps that failed.
#
# If EXPECTED_SKIPS is set, even to nothing, a skip fails the run unless a line of that variable is its name.
set -euo pipefail
cd "$(dirname "$0")/.."

TARGET="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
BINARY="$TARGET/debug/vaultdb"
RESULTS="$TARGET/test-results"
# Each test that cannot run here appends a line "NAME: REASON" to this file.
export SKIPPED_TESTS="$RESULTS/skipped"
# Most tests wait more than they compute, so more of them run at once than a small machine has processors.
export RUST_TEST_THREADS="${RUST_TEST_THREADS:-$(($(nproc) + 2))}"

skip() { echo "$1: $2" >>"$SKIPPED_TESTS"; }

# step NAME COMMAND...: runs in a subshell, so that steps can also run in the background.
step() (
    began=$SECONDS
    printf '\n== %s\n' "$1"
    "${@:2}" || echo "$1" >>"$RESULTS/failed"
    printf '%5d s  %s\n' $((SECONDS - began)) "$1" >>"$RESULTS/durations"
)

# start FUNCTION: runs steps in the background, in a process group that can be ended as a whole. `finish FUNCTION` shows their output.
declare -A running
trap 'for group in "${running[@]}"; do kill -- "-$group" 2>/dev/null; done' EXIT
start() {
    set -m
    "$1" </dev/null >"$RESULTS/$1.log" 2>&1 &
    set +m
    running[$1]=$!
}
finish() {
    wait "${running[$1]}" || echo "$1" >>"$RESULTS/failed"
    unset "running[$1]"
    cat "$RESULTS/$1.log"
}

# skippable NAME [ARGUMENTS...]: runs scripts/NAME.sh, which says if it was skipped. Words after "skipped" extend the name of the skip.
skippable() {
    local log="$RESULTS/$1.log" status=0
    VAULTDB_BINARY="$BINARY" "scripts/$1.sh" "${@:2}" | tee "$log" || status=$?
    sed -n "s/^$1: skipped\([^:]*\): /$1\1: /p" "$log" >>"$SKIPPED_TESTS"
    return "$status"
}

# if_installed TOOL ARGUMENTS...: runs a command of cargo that rustup may not have installed.
if_installed() {
    if cargo "$1" --version >/dev/null 2>&1; then cargo "$@"; else skip "cargo $1" "it is not installed"; fi
}

# The tests with Go clients use the etcdctl in PATH.
rust_tests() {
    local etcd status=0
    etcd="$(scripts/etcd-release.sh)" || status=1
    PATH="${etcd:+$etcd:}$PATH" cargo test --locked --no-fail-fast | tee "$RESULTS/rust.log" || status=1
    return "$status"
}

demo() {
    local screen status=0
    screen="$(VAULTDB_BINARY="$BINARY" scripts/demo.sh --fast --processes --rate 50)" || status=$?
    if [ "$status" -ne 0 ]; then cat target/demo.log; return "$status"; fi
    echo "$screen"
    if LC_ALL=C.UTF-8 grep -E '.{80}|Corruption|\.sst' <<<"$screen"; then
        echo "these lines are too wide, or belong in the log"
        return 1
    fi
}

# The tests that need one of these report why it is missing.
download() {
    scripts/seaweedfs-release.sh || true
    scripts/kubernetes-release.sh || true
    scripts/kubelet-release.sh || true
    scripts/runtime-base.sh || true
    scripts/peer-suites.sh --download
}

# These steps mostly wait for the network, so they run beside the build.
preparations() {
    step "system packages" scripts/install-deps.sh --test
    step "downloads" download
    step "formatting" if_installed fmt --all --check
    step "lints of Python and shell" scripts/lint.sh
}

# These steps have no time limits, so they use only the processor time that the others leave.
idle_steps() {
    chrt --idle --pid 0 "$BASHPID"
    step "build of Kubernetes' storage tests" env VAULTDB_BINARY="$BINARY" scripts/peer-suites.sh kubernetes --build
    step "simulated clusters" scripts/simulate.sh --ci
    step "lints" if_installed clippy --all-targets --locked -- -D warnings
    step "documentation" env RUSTDOCFLAGS="-D warnings" cargo doc --no-deps --locked
}

all_steps() {
    start preparations
    step "build" cargo test --locked --no-run
    step "previous release" scripts/previous-release.sh
    finish preparations
    start idle_steps
    step "Rust tests" rust_tests
    step "unit tests of the demo" env PYTHONPATH=scripts/lib:scripts/demo python3 -B -m unittest discover -s scripts/demo/tests
    step "rough clients" env PYTHONPATH=scripts/lib \
        python3 -B tests/rough_clients/clients.py --vaultdb "$BINARY" --data "$TARGET/bench/clients" --fast
    step "generated requests" skippable api-fuzz
    step "comparison with etcd" env VAULTDB_BINARY="$BINARY" scripts/etcd-test.sh
    step "Kubernetes, Helm and Vault" skippable kubernetes-test
    step "real pods" skippable pods-test
    step "demo" demo
    step "containers" skippable compose-test
    step "memory limits" skippable memory-test
    step "combined faults" skippable combined-test
    step "packages" skippable dist-test
    step "unit tests of the peer suites" python3 -B -m unittest discover -s tests/peer_suites
    step "Kubernetes' storage tests" skippable peer-suites kubernetes
    finish idle_steps
}

report() {
    local name reason
    printf '\n%s\n%5d s  in total\n\n' "$(cat "$RESULTS/durations")" "$SECONDS"
    while IFS=: read -r name reason; do
        echo "skipped: $name:$reason"
        if [ -n "${EXPECTED_SKIPS+is set}" ] && ! grep -qxF -- "$name" <<<"$EXPECTED_SKIPS"; then
            echo "the skip of $name is not expected" >>"$RESULTS/failed"
        fi
    done < <(sort -u "$SKIPPED_TESTS")
    [ -s "$SKIPPED_TESTS" ] || echo "nothing was skipped"
    if [ -s "$RESULTS/failed" ]; then
        # A CI service may keep only the end of the output, so the reasons of failed Rust tests are repeated here.
        grep -sh -A 12 "^thread .* panicked at" "$RESULTS/rust.log" | cut -c -300 | head -n 60 || true
        sed 's/^/failed: /' "$RESULTS/failed"
        exit 1
    fi
    echo "all passed"
}

rm -rf "$RESULTS"
mkdir -p "$RESULTS"
touch "$SKIPPED_TESTS"
case "$*" in
"") all_steps ;;
--rust) step "Rust tests" cargo test --locked --no-fail-fast ;;
*) echo "usage: test.sh [--rust]" >&2; exit 2 ;;
esac
report
