#!/usr/bin/env bash
# Runs every check and test that this machine supports. Continues after a failure; the last lines list what failed, and what was
# skipped and why.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/build-env.sh

SKIPPED=()
FAILED=()
DURATIONS=()
# The binary that the tests have built: a release build takes minutes.
DEBUG_BINARY="${CARGO_TARGET_DIR:-target}/debug/vaultdb"
SIMULATION_LOG="${CARGO_TARGET_DIR:-target}/simulation.log"

# step NAME COMMAND...
step() {
    local began=$SECONDS
    printf '\n== %s\n' "$1"
    "${@:2}" || FAILED+=("$1")
    DURATIONS+=("$(printf '%5d s  %s' $((SECONDS - began)) "$1")")
}

lints() { cargo clippy --workspace --all-targets --locked -- -D warnings; }
# The tests with Go clients use the etcdctl in PATH.
rust_tests() {
    local etcd
    etcd="$(scripts/etcd-release.sh)" || FAILED+=("etcdctl")
    PATH="${etcd:+$etcd:}$PATH" cargo test --workspace --locked --no-fail-fast
}
documentation() { RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked; }

# Most tests wait more than they compute. In that idle time this runs the simulator, whose clock is its own, and compiles what the
# last steps need. Those steps report the errors.
run_ahead() {
    local status=0
    chrt --idle --pid 0 "$BASHPID"
    scripts/simulate.sh --ci >"$SIMULATION_LOG" 2>&1 || status=$?
    lints || true
    documentation || true
    return "$status"
}

simulated_clusters() {
    local status=0
    wait "$ahead" || status=$?
    trap - EXIT
    cat "$SIMULATION_LOG"
    return "$status"
}

# skippable NAME: runs scripts/NAME.sh, which says if it was skipped.
skippable() {
    local log reason status=0
    log="$(mktemp "${TMPDIR:-/tmp}/vaultdb-test.XXXXXX")"
    VAULTDB_BINARY="$DEBUG_BINARY" "scripts/$1.sh" | tee "$log" || status=$?
    reason="$(sed -n "s/^$1: skipped: //p" "$log")"
    rm -f "$log"
    if [ -n "$reason" ]; then SKIPPED+=("$1 ($reason)"); fi
    return "$status"
}

demo() {
    local screen status=0
    screen="$(VAULTDB_BINARY="$DEBUG_BINARY" scripts/demo.sh --fast --processes --rate 50)" || status=$?
    if [ "$status" -ne 0 ]; then cat target/demo.log; return "$status"; fi
    echo "$screen"
    if LC_ALL=C.UTF-8 grep -E '.{80}|Corruption|\.sst' <<<"$screen"; then
        echo "these lines are too wide, or belong in the log"
        return 1
    fi
}

previous_release() {
    local reason
    reason="$(scripts/previous-release.sh)" || return
    if [ -n "$reason" ]; then SKIPPED+=("upgrade from the previous release ($reason)"); fi
}

s3_server() {
    local said
    said="$(scripts/seaweedfs-release.sh 2>&1)" || SKIPPED+=("tests with an S3 server (${said##*$'\n'})")
}

if cargo fmt --version >/dev/null 2>&1; then
    step "formatting" cargo fmt --all --check
else
    SKIPPED+=("formatting (rustfmt is not installed)")
fi
step "lints of Python and shell" scripts/lint.sh
step "previous release" previous_release
step "S3 server" s3_server
step "build" cargo test --workspace --locked --no-run
# In a process group of its own, so that it can be ended as a whole.
set -m
run_ahead </dev/null >/dev/null 2>&1 &
set +m
ahead=$!
trap 'kill -- "-$ahead" 2>/dev/null' EXIT
step "tests" rust_tests
step "unit tests of the demo" \
    env PYTHONPATH=scripts/lib:scripts/demo python3 -B -m unittest discover -s scripts/demo/tests
step "rough clients" env PYTHONPATH=scripts/lib \
    python3 -B tests/rough_clients/clients.py --vaultdb "$DEBUG_BINARY" --data "${DEBUG_BINARY%/*/*}/bench/clients" --fast
step "generated requests" skippable api-fuzz
step "comparison with etcd" env VAULTDB_BINARY="$DEBUG_BINARY" scripts/etcd-test.sh
step "Kubernetes, Helm and Vault" skippable kubernetes-test
step "demo" demo
step "containers" skippable compose-test
step "memory limits" skippable memory-test
step "packages" skippable dist-test
step "simulated clusters" simulated_clusters
if cargo clippy --version >/dev/null 2>&1; then
    step "lints" lints
else
    SKIPPED+=("lints (clippy is not installed)")
fi
step "documentation" documentation
printf '\n%s' "${DURATIONS[@]}"
printf '\n%5d s  in total\n' "$SECONDS"

list() { printf '; %s' "$@"; }
skipped="nothing was skipped"
if [ "${#SKIPPED[@]}" -gt 0 ]; then
    skipped="skipped: $(list "${SKIPPED[@]}" | cut -c 3-)"
fi
echo
if [ "${#FAILED[@]}" -gt 0 ]; then
    echo "failed: $(list "${FAILED[@]}" | cut -c 3-); $skipped"
    exit 1
fi
echo "all passed; $skipped"
