# shellcheck shell=bash
# Runs the steps of scripts/test.sh with timeouts, and reports on them.

# A step that is interrupted gets this long to remove its containers and mounts.
CLEANUP_SECONDS_MAX=60

# always NAME MINUTES COMMAND...: the command may be a function. `timeout` signals its whole process group.
always() {
    local name="$1" minutes="$2" began=$SECONDS status=0 skips_before
    skips_before="$(wc -l <"$SKIPPED_TESTS")"
    rm -f "$PASSED/$name"
    printf '\n== %s\n' "$name"
    # It runs in the background because bash handles a signal during `wait`, but not during a command.
    TEST_STEP="$name" timeout --signal INT --kill-after "$CLEANUP_SECONDS_MAX" "${minutes}m" \
        bash -euo pipefail -c "$(declare -f); \"\$@\"" "$name" "${@:3}" </dev/null > >(tee -i "$RESULTS/$name.log") 2>&1 &
    wait $! || status=$?
    printf '%5d s  %s\n' $((SECONDS - began)) "$name" >>"$RESULTS/durations"
    case "$status" in
    0)
        # A step that has skipped a test must run again, or the next report would not name the skip.
        if [ "$(wc -l <"$SKIPPED_TESTS")" = "$skips_before" ]; then touch "$PASSED/$name"; fi
        return
        ;;
    124) echo "$name: timed out after $minutes minutes" >>"$RESULTS/failed" ;;
    *) echo "$name: exit code $status" >>"$RESULTS/failed" ;;
    esac
    # A CI service may keep only the end of the output, so the report repeats why Rust tests failed.
    grep -a -A 12 "^thread .* panicked at" "$RESULTS/$name.log" >>"$RESULTS/panics" || true
}

# A step that STEPS names runs even if it has passed before.
step() {
    if [[ -z "${STEPS:-}" && -e "$PASSED/$1" ]]; then
        printf '%7s  %s\n' earlier "$1" >>"$RESULTS/durations"
    elif [[ -z "${STEPS:-}" || " $STEPS " == *[[:space:]]"$1"[[:space:]]* ]]; then
        always "$@"
    fi
}

beside() {
    (
        trap 'stop_steps; exit 1' TERM HUP
        step "$@"
    ) >"$RESULTS/$1.beside" &
    background+=("$1")
}

collect() {
    local name
    if [ -n "$(jobs -pr)" ]; then echo "waiting for the steps in the background, whose logs are in $RESULTS"; fi
    wait
    for name in "${background[@]}"; do
        cat "$RESULTS/$name.beside"
        rm "$RESULTS/$name.beside"
    done
    background=()
}

# Ctrl-C does not reach the process groups of the steps. They get SIGINT, after which pytest cleans up. The subshells of `beside`
# ignore that signal, and get SIGTERM.
stop_steps() {
    local job
    for job in $(jobs -pr); do
        if grep -qsx timeout "/proc/$job/comm"; then kill -INT "$job"; else kill -TERM "$job"; fi || true
    done
    wait
}

# check_step_names FUNCTION: with a misspelled name in STEPS, the run would pass without its test.
check_step_names() {
    local name names
    names="$(declare -f "$1" | awk '$1 ~ /^(always|step|beside)$/ { printf " %s", $2 }')"
    for name in ${STEPS:-}; do
        [[ "$names " == *" $name "* ]] || { echo "there is no step \"$name\"; there are:$names" >&2; exit 2; }
    done
}

report_failures() {
    head -n 60 "$RESULTS/panics" | cut -c -300
    sed 's/^/failed: /' "$RESULTS/failed"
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
        report_failures
        exit 1
    fi
    echo "all passed"
}

# run_steps FUNCTION DIRECTORY [VERSION]: the directory gets the log of each step. With a version of the source, the run continues an
# earlier one of that version that was interrupted or has failed.
run_steps() {
    RESULTS="$2"
    background=()
    # Each test that cannot run here appends a line "NAME: REASON" to this file.
    export SKIPPED_TESTS="$RESULTS/skipped"
    rm -rf "$RESULTS"
    PASSED="$RESULTS/passed"
    if [ -n "${3:-}" ]; then PASSED="$RESULTS.passed/$3"; fi
    mkdir -p "$RESULTS" "$PASSED"
    touch "$SKIPPED_TESTS" "$RESULTS/panics" "$RESULTS/failed"
    trap 'stop_steps; report_failures; exit 130' INT TERM HUP
    "$1"
    collect
    report
    # The next run has new seeds, so it begins anew.
    if [ -z "${STEPS:-}" ]; then rm -r "$PASSED"; fi
}
