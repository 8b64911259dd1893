#!/usr/bin/env bash
# Runs one tier of tests: [STEPS="NAME..."] scripts/test.sh test|test-more|release-check
#
# It continues after a failure. The last lines list the duration of each step, the tests that were skipped, and the steps that failed.
# If EXPECTED_SKIPS is set, even to nothing, a skip fails the run unless a line of that variable is its name.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each line has a name, a timeout in minutes and a command. `always` runs it even if STEPS does not name it. `beside` runs it in the
# background, until the next `collect`.

tier_test() {
    always build            60 with_tests_except 'cluster|start_model' cargo test --locked --no-run
    # Most tests wait for much of their time. Those of storage compute, so they get a lower priority and fill the gaps.
    beside storage          20 nice -n 5 cargo test --locked --test storage
    beside crates           12 with_tests_except 'cluster|start_model|cluster_core|storage|etcd_port|http' cargo_test
    step   ports             8 cargo_test --test etcd_port --test http
    step   cluster-core     20 cargo_test --test cluster_core core::
}

tier_test_more() {
    beside programs         30 install_programs etcd-release.sh seaweedfs-release.sh kubernetes-release.sh runtime-base.sh
    always build            60 cargo test --locked --no-run
    step   previous-release 40 scripts/previous-release.sh
    collect
    # Most of this time is for an optimized build in a directory of its own. The gate itself gives up after 15 minutes.
    beside cost             60 chrt --idle 0 scripts/bench.sh cost
    step   format            5 cargo fmt --all --check
    step   script-lints     10 scripts/lint.sh
    step   script-tests      5 python_tests scripts/tests scripts/demo/tests tests/peer_suites
    step   unit             15 cargo_test --workspace --lib --bins
    step   doc-tests        10 cargo_test --doc
    step   start-model      10 cargo_test --test start_model
    step   simulator        20 scripts/simulate.sh --fixed
    step   cluster          45 with_etcdctl cargo_test --test cluster -- --skip core::
    # This locks the directory of the development build, so the steps after it must not call cargo.
    beside clippy           60 chrt --idle 0 cargo clippy --workspace --all-targets --locked -- -D warnings
    step   etcd             25 on_debug tests/etcd/run.sh --ignore test_patroni.py --ignore test_client_suites.py \
                               -m 'not release_0_5_0 and not heavy'
    step   conformance      15 on_debug tests/conformance/run.sh -m 'not long'
    step   mixed-faults     15 on_debug tests/faults/run.sh mixed --mode native --sequences 6 --jobs 3
    step   runbooks         10 on_debug tests/faults/run.sh runbooks --sequences 6 --jobs 3
    step   control-plane    20 on_debug tests/kubernetes/run.sh test_control_plane.py
    step   compose          15 on_debug tests/compose/run.sh
}

# scripts/release-check-parts.sh divides the steps among the jobs of the workflow. A step may rely only on those before the first `collect`.
tier_release_check() {
    beside programs         40 install_programs etcd-release.sh seaweedfs-release.sh kubernetes-release.sh runtime-base.sh
    always build            60 cargo test --locked --no-run
    step   previous-release 40 scripts/previous-release.sh
    collect
    step   workflow         10 check_workflow
    step   publish          15 deploy/tests/publish.sh
    step   rustdoc          30 env RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --locked
    step   ignored          60 with_etcdctl ignored_tests
    step   new-seeds        90 with_etcdctl with_new_seeds cargo_test --tests
    step   planted-bugs     60 scripts/simulate.sh --bugs
    step   simulator        90 scripts/simulate.sh
    step   fuzz             30 scripts/fuzz.sh 30
    step   api-fuzz         20 on_debug tests/api_fuzz/run.sh
    step   conformance      30 on_debug tests/conformance/run.sh
    step   etcd-clients     30 on_debug tests/etcd/run.sh test_patroni.py test_client_suites.py
    step   etcd-from-0.5.0  40 on_debug etcd_tests_with_0_5_0
    step   etcd-heavy       10 on_debug tests/etcd/run.sh -m heavy -n 0
    step   runbooks         45 on_debug tests/faults/run.sh runbooks --sequences 200 --jobs 6 --seed "${SEED:-$(date +%s)}"
    step   takeovers        20 on_debug tests/etcd/run.sh test_takeover.py --takeovers 30 --seed "${SEED:-$(date +%s)}"
    step   mixed-faults     60 on_debug mixed_faults native
    step   mixed-etcd-mode  60 on_debug mixed_faults etcd
    step   kubernetes       30 on_debug tests/kubernetes/run.sh --ignore test_control_plane.py
    step   kubernetes-suite 60 on_debug tests/peer_suites/run.sh kubernetes
    step   etcd-suite       90 on_debug tests/peer_suites/run.sh etcd
    step   pods             90 on_debug tests/pods/run.sh
    step   readme           20 scripts/walk-readme.sh
    step   demo             20 on_debug demo --processes --fast
    step   demo-containers  20 on_debug demo --compose
    step   compose          45 on_debug tests/compose/run.sh --full
    step   limits           30 on_debug tests/faults/run.sh limits --seed 9,15,56 --jobs 2
    step   damage           90 on_debug tests/faults/run.sh damage --mode native
    step   damage-etcd-mode 30 on_debug tests/faults/run.sh damage --mode etcd --only flipped
    step   packages         90 on_release deploy/tests/run.sh
    step   cost             60 on_release cost_of_processes
    step   memory           90 on_release tests/memory_limits/run.sh --full
    step   rough-clients    60 on_release rough_clients
}

# The commands of the steps.

# install_programs SCRIPT...: a download may fail here, because the test that needs it tries again and reports the reason.
install_programs() {
    scripts/install-deps.sh "--$TIER"
    for script; do "scripts/$script" || true; done
}

cargo_test() { cargo test --locked --no-fail-fast "$@"; }

# with_tests_except REGEX COMMAND...: adds all other test programs to the command. Cargo has no flag to leave a program out.
with_tests_except() {
    programs="$(cargo metadata --no-deps --format-version 1 | grep -o '"kind":\["test"\][^}]*' | sed 's/.*"name":"\([^"]*\)".*/\1/')"
    "${@:2}" $(grep -vxE "$1" <<<"$programs" | sed 's/^/--test=/')
}

# The functions that are left out are no tests: one writes the screenshots, and the others are child processes of tests.
ignored_tests() {
    cargo_test --tests -- --ignored --skip dashboard::screenshots --skip crash::crashing_process --skip failing_disk::full_disk
}

check_workflow() {
    programs="$(scripts/conda-programs.sh actionlint actionlint actionlint=1.7.12)"
    "$programs/actionlint" .github/workflows/ci.yml
}

etcd_tests_with_0_5_0() {
    scripts/previous-release.sh 0.5.0
    tests/etcd/run.sh -m release_0_5_0
}

mixed_faults() { tests/faults/run.sh mixed --mode "$1" --sequences 200 --jobs 6 --seed "${SEED:-$(date +%s)}"; }

python_tests() {
    for folder; do PYTHONPATH=scripts/lib:scripts/demo python3 -B -m unittest discover -s "$folder"; done
}

# The tests with Go clients use the etcdctl in PATH.
with_etcdctl() {
    etcd="$(scripts/etcd-release.sh)"
    PATH="$etcd:$PATH" "$@"
}

with_new_seeds() {
    seed="${SEED:-$(date +%s)}"
    echo "SEED=$seed"
    VAULTDB_TEST_SEED="$seed" PROPTEST_RNG_SEED="$seed" "$@"
}

on_debug() { VAULTDB_BINARY="${GIVEN_BINARY:-$TEST_TARGET/debug/vaultdb}" "$@"; }

on_release() {
    [ -n "$GIVEN_BINARY" ] || cargo build --release --locked --bin vaultdb
    VAULTDB_BINARY="${GIVEN_BINARY:-$TEST_TARGET/release/vaultdb}" "$@"
}

cost_of_processes() { env -u VAULTDB_BINARY scripts/bench.sh cost --vaultdb "$VAULTDB_BINARY"; }

rough_clients() {
    env -u VAULTDB_BINARY PYTHONPATH=scripts/lib \
        python3 -B tests/rough_clients/clients.py --vaultdb "$VAULTDB_BINARY" --data "$TEST_TARGET/bench/clients"
}

demo() {
    if [ "$1" = --compose ]; then reason="$(BINARY="$VAULTDB_BINARY" scripts/demo-stack.sh check)" || skip "$reason"; fi
    screen="$(scripts/demo.sh --rate 50 "$@")" || { cat target/demo.log; return 1; }
    echo "$screen"
    if LC_ALL=C.UTF-8 grep -E '.{80}|Corruption|\.sst' <<<"$screen"; then
        echo "these lines are too wide, or belong in the log"
        return 1
    fi
}

. scripts/lib/skip.sh
. scripts/lib/steps.sh

case "$*" in
test | test-more | release-check) export TIER="$1" ;;
*) echo "usage: [STEPS=\"NAME...\"] test.sh test|test-more|release-check" >&2; exit 2 ;;
esac
export TEST_TARGET="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
# A node would take VAULTDB_BINARY for a setting, so only the drivers get it.
export GIVEN_BINARY="${VAULTDB_BINARY:+$(realpath "$VAULTDB_BINARY")}"
unset VAULTDB_BINARY
# Most tests wait more than they compute, so more of them run at once than a small machine has processors.
export RUST_TEST_THREADS="${RUST_TEST_THREADS:-$(($(nproc) + 2))}"

check_step_names "tier_${TIER/-/_}"
# The step `programs` cannot ask for a password, and STEPS may leave it out.
if [[ "$TIER" != test && (-t 0 || -n "${STEPS:-}") ]]; then scripts/install-deps.sh "--$TIER" || true; fi
# A commit does not describe uncommitted changes or a binary from elsewhere, so such a run is not remembered.
version=
if [[ "$TIER" == release-check && -z "$GIVEN_BINARY" && -z "$(git status --porcelain 2>&1)" ]]; then version="$(git rev-parse HEAD)"; fi
run_steps "tier_${TIER/-/_}" "$TEST_TARGET/test-results/$TIER" "$version"
