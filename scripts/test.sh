#!/usr/bin/env bash
# Runs one tier of tests: [STEPS="NAME..."] scripts/test.sh test|test-more|release-check
#
# It continues after a failure. The last lines list the duration and processor time of each step, the tests that were skipped, and the
# steps that failed. If EXPECTED_SKIPS is set, even to nothing, a skip fails the run unless a line of that variable is its name.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each line has the kind of a step, its name, a timeout in minutes and a command. lib/steps.sh explains the kinds.

tier_test() {
    always    build            60 with_tests_except 'cluster|start_model|disk_model' cargo test --locked --no-run
    # Most tests wait for much of their time. Those of storage compute, so they get a lower priority and fill the gaps.
    beside    storage          20 nice -n 5 cargo test --locked --test storage
    beside    crates           12 with_tests_except 'cluster|start_model|disk_model|cluster_core|storage|etcd_port|http' cargo_test
    waiting   ports             8 cargo_test --test etcd_port --test http
    waiting   cluster-core     20 cargo_test --test cluster_core core::
}

tier_test_more() {
    beside    programs         30 install_programs etcd-release.sh seaweedfs-release.sh rclone-release.sh kubernetes-release.sh runtime-base.sh
    always    build            60 cargo test --locked --no-run
    waiting   previous-release 40 scripts/previous-release.sh
    collect
    # Most of this time is for an optimized build in a directory of its own. The gate itself gives up after 15 minutes.
    computing cost             60 scripts/bench.sh cost
    waiting   format            5 cargo fmt --all --check
    waiting   script-lints     10 scripts/lint.sh
    waiting   script-tests      5 python_tests scripts/tests scripts/demo/tests tests/peer_suites
    waiting   unit             15 cargo_test --workspace --lib --bins
    waiting   doc-tests        10 cargo_test --doc
    waiting   start-model      10 cargo_test --test start_model
    waiting   disk-model       10 cargo_test --test disk_model
    waiting   simulator        20 scripts/simulate.sh --fixed
    # Clippy locks the development build. It waits for `cost`, so it does not delay the start of `cluster`.
    computing clippy           60 cargo clippy --workspace --all-targets --locked -- -D warnings
    waiting   cluster          45 with_etcdctl cargo_test --test cluster -- --skip core::
    waiting   etcd             25 on_debug tests/etcd/run.sh --ignore test_patroni.py --ignore test_client_suites.py -m 'not heavy'
    # Each of the rest needs less than one processor, so two run at once.
    beside    control-plane    20 on_debug tests/kubernetes/run.sh test_control_plane.py
    waiting   compose          15 on_debug tests/compose/run.sh
    waiting   runbooks         10 on_debug tests/faults/run.sh runbooks --sequences 6 --jobs 3
    beside    conformance      15 on_debug tests/conformance/run.sh -m 'not long'
    waiting   mixed-faults     15 on_debug tests/faults/run.sh mixed --mode native --sequences 6 --jobs 3
}

# Each step must be in the matrix of .github/workflows/ci.yml. A step may rely only on those before the first `collect`.
tier_release_check() {
    beside    programs         40 install_programs etcd-release.sh seaweedfs-release.sh rclone-release.sh kubernetes-release.sh runtime-base.sh
    always    build            60 cargo test --locked --no-run
    waiting   previous-release 40 scripts/previous-release.sh
    collect
    # The steps that use the development build run while the release is built. Its link takes minutes on one processor, so the
    # computing steps do not wait for it.
    beside    release          60 release_binary
    waiting   workflow         10 check_workflow
    waiting   publish          15 deploy/tests/publish.sh
    waiting   ignored          60 with_etcdctl ignored_tests
    waiting   new-seeds        90 with_etcdctl with_new_seeds seeded_tests
    # Some of these lock the directory of the development build, so the later steps must not compile there.
    computing simulator        90 scripts/simulate.sh --count "$(sequences 420)"
    computing planted-bugs     60 scripts/simulate.sh --bugs
    computing rustdoc          30 env RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --locked
    # This build runs beside the fault scenarios, which can keep all processors busy for half an hour.
    computing fuzz-build       90 scripts/fuzz.sh --build
    waiting   demo             20 on_debug demo --processes --fast
    waiting   compose          45 on_release tests/compose/run.sh --full
    waiting   packages         90 on_release deploy/tests/run.sh
    # The pods need a quarter of a processor. No later step builds or removes images meanwhile.
    beside    pods             90 on_release tests/pods/run.sh
    waiting   api-fuzz         20 on_release tests/api_fuzz/run.sh
    waiting   conformance      30 on_release tests/conformance/run.sh
    waiting   etcd-clients     30 on_release tests/etcd/run.sh test_patroni.py test_client_suites.py
    waiting   takeovers        20 on_release tests/etcd/run.sh test_takeover.py --takeovers "$(sequences 32)" --seed "$SEED_OF_RUN"
    waiting   kubernetes       30 on_release tests/kubernetes/run.sh --ignore test_control_plane.py
    waiting   kubernetes-suite 60 on_release tests/peer_suites/run.sh kubernetes
    waiting   etcd-suite       90 on_release tests/peer_suites/run.sh etcd
    # A case on the release build mostly waits, so many run at once.
    waiting   runbooks         45 on_release tests/faults/run.sh runbooks --sequences "$(sequences 200)" --jobs 10 --seed "$SEED_OF_RUN"
    waiting   mixed-faults     60 on_release mixed_faults native
    waiting   mixed-etcd-mode  60 on_release mixed_faults etcd
    waiting   limits           30 on_release tests/faults/run.sh limits --seed 9,15,56 --jobs 2
    waiting   damage           90 on_release tests/faults/run.sh damage --mode native --jobs 7
    waiting   damage-etcd-mode 30 on_release tests/faults/run.sh damage --mode etcd --only flipped --jobs 7
    # Priorities hold only within a control group. Beside a build, five containers of the development build would get one processor.
    timed     demo-containers  20 on_debug demo --compose
    timed     fuzz             30 scripts/fuzz.sh 30
    timed     etcd-heavy       10 on_release tests/etcd/run.sh -m heavy -n 0
    timed     cost             60 on_release cost_of_processes
    timed     memory           90 on_release tests/faults/run.sh memory --full
}

# The commands of the steps.

# install_programs SCRIPT...: a download may fail here, because the test that needs it tries again and reports the reason.
install_programs() {
    scripts/install-deps.sh "--$TIER"
    for script; do "scripts/$script" || true; done
}

# sequences COUNT: the night runs all random sequences, and a release a quarter of them.
sequences() { if [ -n "${NIGHTLY:-}" ]; then echo "$1"; else echo $(($1 / 4)); fi; }

cargo_test() { cargo test --locked --no-fail-fast "$@"; }

# with_tests_except REGEX COMMAND...: adds all other test programs to the command. Cargo has no flag to leave a program out.
with_tests_except() {
    programs="$(cargo metadata --no-deps --format-version 1 | grep -o '"kind":\["test"\][^}]*' | sed 's/.*"name":"\([^"]*\)".*/\1/')"
    "${@:2}" $(grep -vxE "$1" <<<"$programs" | sed 's/^/--test=/')
}

# The functions that are left out are not tests: one writes the screenshots, and the others are child processes of tests.
ignored_tests() {
    cargo_test --tests -- --ignored --skip dashboard::screenshots --skip crash::crashing_process --skip failing_disk::full_disk
}

seeded_tests() {
    names="$(scripts/seeded-tests.sh)"
    cargo_test --tests -- $names
}

check_workflow() {
    programs="$(scripts/conda-programs.sh actionlint actionlint actionlint=1.7.12)"
    "$programs/actionlint" .github/workflows/ci.yml
}

mixed_faults() { tests/faults/run.sh mixed --mode "$1" --sequences "$(sequences 200)" --jobs 10 --seed "$SEED_OF_RUN"; }

python_tests() {
    for folder; do PYTHONPATH=scripts/lib:scripts/demo python3 -B -m unittest discover -s "$folder"; done
}

# The tests with Go clients use the etcdctl in PATH.
with_etcdctl() {
    etcd="$(scripts/etcd-release.sh)"
    PATH="$etcd:$PATH" "$@"
}

with_new_seeds() {
    echo "SEED=$SEED_OF_RUN"
    VAULTDB_TEST_SEED="$SEED_OF_RUN" PROPTEST_RNG_SEED="$SEED_OF_RUN" "$@"
}

on_debug() { VAULTDB_BINARY="${GIVEN_BINARY:-$TEST_TARGET/debug/vaultdb}" "$@"; }

# Prints the path of the release. While another step builds it, Cargo waits for that step.
release_binary() {
    [ -n "$GIVEN_BINARY" ] || nice -n 10 cargo build --release --locked --quiet --bin vaultdb || return
    echo "${GIVEN_BINARY:-$TEST_TARGET/release/vaultdb}"
}

on_release() {
    binary="$(release_binary)"
    VAULTDB_BINARY="$binary" "$@"
}

cost_of_processes() { env -u VAULTDB_BINARY scripts/bench.sh cost --vaultdb "$VAULTDB_BINARY"; }

demo() {
    if [ "$1" = --compose ]; then reason="$(BINARY="$VAULTDB_BINARY" scripts/demo-stack.sh check)" || skip "$reason"; fi
    screen="$(scripts/demo.sh --rate 50 "$@")" || { cat target/demo.log; return 1; }
    echo "$screen"
    if LC_ALL=C.UTF-8 grep -E '.{80}|Corruption|\.sst' <<<"$screen"; then
        echo "these lines are too wide, or belong in the log"
        return 1
    fi
}

. scripts/lib/cache.sh
. scripts/lib/skip.sh
. scripts/lib/steps.sh

# These are the folders in which a tier builds.
case "$*" in
test) profiles=(debug) ;;
test-more) profiles=(debug sim) ;;
release-check) profiles=(debug sim release) ;;
*) echo "usage: [STEPS=\"NAME...\"] test.sh test|test-more|release-check" >&2; exit 2 ;;
esac
export TIER="$1"
export TEST_TARGET="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
# A node would take VAULTDB_BINARY for a setting, so only the drivers get it.
export GIVEN_BINARY="${VAULTDB_BINARY:+$(realpath "$VAULTDB_BINARY")}"
unset VAULTDB_BINARY
export SEED_OF_RUN="${SEED:-$(date +%s)}"
# Most tests wait more than they compute, so more of them run at once than a small machine has processors.
export RUST_TEST_THREADS="${RUST_TEST_THREADS:-$(($(nproc) + 2))}"

check_step_names "tier_${TIER/-/_}"
# The step `programs` cannot ask for a password, and STEPS may leave it out.
if [[ "$TIER" != test && (-t 0 || -n "${STEPS:-}") ]]; then scripts/install-deps.sh "--$TIER" || true; fi

entries="$(scripts/cached-dependencies.sh restore "${profiles[@]}")"
run_steps "tier_${TIER/-/_}" "$TEST_TARGET/test-results/$TIER"
# `make test` stores nothing, so whoever only tries VaultDB gets no large cache.
if [ "$TIER" != test ]; then scripts/cached-dependencies.sh save $entries || true; fi
report
