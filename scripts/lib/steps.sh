# shellcheck shell=bash
# Runs the steps of scripts/test.sh with timeouts, and reports on them.

# A step that is interrupted gets this long to remove its containers and mounts.
CLEANUP_SECONDS_MAX=60

# always NAME MINUTES COMMAND...: the command may be a function. `timeout` signals its whole process group.
always() {
    local name="$1" minutes="$2" began=$SECONDS status=0
    printf '\n== %s\n' "$name"
    # It runs in the background because bash handles a signal during `wait`, but not during a command.
    TEST_STEP="$name" timeout --signal INT --kill-after "$CLEANUP_SECONDS_MAX" "${minutes}m" \
        bash -euo pipefail -c "$(declare -f); \"\$@\"" "$name" "${@:3}" </dev/null > >(tee -i "$RESULTS/$name.log") 2>&1 &
    wait $! || status=$?
    printf '%5d s  %s\n' $((SECONDS - began)) "$name" >>"$RESULTS/durations"
    case "$status" in
    0) return ;;
    124) echo "$name: timed out after $minutes minutes" >>"$RESULTS/failed" ;;
    *) echo "$name: exit code $status" >>"$RESULTS/failed" ;;
    esac
    # A CI service may keep only the end of the output, so the report repeats why Rust tests failed.
    grep -a -A 12 "^thread .* panicked at" "$RESULTS/$name.log" >>"$RESULTS/panics" || true
}

step() {
    if [[ -z "${STEPS:-}" || " $STEPS " == *[[:space:]]"$1"[[:space:]]* ]]; then always "$@"; fi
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

# run_steps FUNCTION DIRECTORY: the directory gets the log of each step.
run_steps() {
    RESULTS="$2"
    background=()
    # Each test that cannot run here appends a line "NAME: REASON" to this file.
    export SKIPPED_TESTS="$RESULTS/skipped"
    rm -rf "$RESULTS"
    mkdir -p "$RESULTS"
    touch "$SKIPPED_TESTS" "$RESULTS/panics" "$RESULTS/failed"
    trap 'stop_steps; report_failures; exit 130' INT TERM HUP
    "$1"
    collect
    report
}
