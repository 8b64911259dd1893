# shellcheck shell=bash
# Runs the steps of scripts/test.sh with timeouts, and reports on them.
#
# A tier is a function that calls one of these for each step, with a name, a timeout in minutes and a command:
#
#   always      The later steps need this one, so it runs even if STEPS does not name it.
#   waiting     The step leaves processors idle. It runs in the foreground.
#   computing   The step would keep the processors busy. It runs after the computing steps before it, in the time that others leave.
#   timed       The step measures time, or needs the whole machine. It runs alone, once all earlier steps have ended.
#   beside      The step starts at once in the background.
#
# `collect` waits for all steps in the background. A tier passes only if each of its steps has left a record that it passed.

# A step that is interrupted gets this long to remove its containers and mounts.
CLEANUP_SECONDS_MAX=60

always() {
    expected+=("$1")
    run_step "$@"
}

waiting() {
    select_step "$1" || return 0
    run_step "$@"
}

computing() {
    select_step "$1" || return 0
    in_background run_after "$last_computing_job" "$@"
    last_computing_job=$!
    background+=("$1")
}

timed() {
    select_step "$1" || return 0
    collect
    run_step "$@"
}

beside() {
    select_step "$1" || return 0
    in_background run_step "$@"
    background+=("$1")
}

collect() {
    local name
    if [ -n "$(jobs -pr)" ]; then echo "waiting for the steps in the background, whose logs are in $RESULTS"; fi
    wait
    for name in "${background[@]}"; do
        if [ -e "$RESULTS/$name.log" ]; then
            printf '\n== %s\n' "$name"
            cat "$RESULTS/$name.log"
        fi
    done
    background=()
    last_computing_job=""
}

# select_step NAME: fails if STEPS leaves the step out. Otherwise the report expects its result.
select_step() {
    [[ -z "${STEPS:-}" || " $STEPS " == *[[:space:]]"$1"[[:space:]]* ]] || return
    expected+=("$1")
}

# The output goes only to the log of the step, which `collect` prints.
in_background() {
    (
        trap 'stop_steps; exit 1' TERM HUP
        "$@"
    ) >/dev/null &
}

# run_after JOB NAME MINUTES COMMAND...
run_after() {
    if [ -n "$1" ]; then
        tail --pid "$1" --sleep-interval 0.2 --follow /dev/null &
        wait $!
    fi
    # With this policy, the kernel prefers every other process.
    chrt --idle --pid 0 "$BASHPID"
    run_step "${@:2}"
}

# The command may be a function. `timeout` signals its whole process group.
run_step() {
    local name="$1" minutes="$2" began=$SECONDS status=0
    # The inner shell reports its processor time when it exits. The command has a subshell, so it cannot replace that trap.
    local script="trap 'times >\"\$STEP_FILES.cpu\"' EXIT; (\"\$@\")"
    printf '\n== %s\n' "$name"
    # It runs in the background because bash handles a signal during `wait`, but not during a command.
    TEST_STEP="$name" STEP_FILES="$RESULTS/$name" SKIPPED_TESTS="$RESULTS/$name.skipped" TEST_WARNINGS="$RESULTS/$name.warnings" \
        timeout --signal INT --kill-after "$CLEANUP_SECONDS_MAX" "${minutes}m" \
        bash -euo pipefail -c "$(declare -f); $script" "$name" "${@:3}" </dev/null {results_lock}>&- > >(tee -i "$RESULTS/$name.log") 2>&1 &
    wait $! || status=$?
    printf '%5d s %7s s  %s\n' $((SECONDS - began)) "$(processor_seconds "$name")" "$name" >>"$RESULTS/durations"
    case "$status" in
    0) touch "$RESULTS/$name.passed"; return ;;
    124) echo "$name: timed out after $minutes minutes" >"$RESULTS/$name.failed" ;;
    *) echo "$name: exit code $status" >"$RESULTS/$name.failed" ;;
    esac
    # A CI service may keep only the end of the output, so the report repeats why Rust tests failed.
    grep -a -A 12 "^thread .* panicked at" "$RESULTS/$name.log" >"$RESULTS/$name.panics" || true
}

# The kernel adds the time of a process to that of the parent that waits for it. So containers and orphans are missing here.
processor_seconds() {
    awk -F '[ms ]+' '{ seconds += 60 * ($1 + $3) + $2 + $4 } END { printf "%.0f", seconds }' "$RESULTS/$1.cpu" 2>/dev/null || echo "?"
}

# This includes all processes of the machine. The file counts hundredths of a second.
busy_seconds() { awk '$1 == "cpu" { printf "%.0f", ($2 + $3 + $4 + $7 + $8) / 100 }' /proc/stat; }

# Ctrl-C does not reach the process groups of the steps. They get SIGINT, after which pytest cleans up. The subshells in the background
# ignore that signal, and get SIGTERM.
stop_steps() {
    local job
    # The last job is stopped first. Otherwise a computing step would start when the one before it ends.
    for job in $(jobs -pr | tac); do
        if grep -qsx timeout "/proc/$job/comm"; then kill -INT "$job"; else kill -TERM "$job"; fi || true
    done
    wait
}

# check_step_names FUNCTION: with a misspelled name in STEPS, the run would pass without its test.
check_step_names() {
    local name names
    names="$(declare -f "$1" | awk '$1 ~ /^(always|waiting|computing|timed|beside)$/ { printf " %s", $2 }')"
    for name in ${STEPS:-}; do
        [[ "$names " == *" $name "* ]] || { echo "there is no step \"$name\"; there are:$names" >&2; exit 2; }
    done
}

# lines_of SUFFIX: prints the result files with this suffix, of all steps.
lines_of() { find "$RESULTS" -name "*.$1" -print0 | sort --zero-terminated | xargs --null --no-run-if-empty cat; }

report_failures() {
    local record
    lines_of panics | sed -n 1,60p | cut -c -300
    for record in "$RESULTS"/*.failed; do
        [ -e "$record" ] || continue
        sed 's/^/failed: /' "$record"
        # pytest and the scripts name the cause in their last lines.
        grep -as . "${record%.failed}.log" | tail -n 4 | cut -c -400 | sed 's/^/    /' || true
    done
}

report_skips() {
    local name reason
    while IFS=: read -r name reason; do
        echo "skipped: $name:$reason"
        if [ -n "${EXPECTED_SKIPS+is set}" ] && ! grep -qxF -- "$name" <<<"$EXPECTED_SKIPS"; then
            echo "the skip of $name is not expected" >>"$RESULTS/skips.failed"
        fi
    done < <(lines_of skipped | sort -u)
    [ -n "$(lines_of skipped)" ] || echo "nothing was skipped"
}

report_warnings() {
    lines_of warnings | sed 's/^/warning: /'
    # GitHub shows such a line on the page of the run, although the job passes.
    if [ -n "${GITHUB_ACTIONS:-}" ]; then lines_of warnings | sed 's/^/::warning::/'; fi
}

# A step in the background may end without a word, such as on a full disk.
unfinished_steps() {
    local name
    for name in "${expected[@]}"; do
        if [[ ! -e "$RESULTS/$name.passed" && ! -s "$RESULTS/$name.failed" ]]; then echo "failed: $name: it has left no result"; fi
    done
}

report() {
    printf '\n%7s %9s\n%s\n' elapsed CPU "$(cat "$RESULTS/durations")"
    printf '%5d s %7d s  in total, on this whole machine\n\n' "$SECONDS" $(($(busy_seconds) - busy_seconds_before))
    report_skips
    report_warnings
    if [[ -n "$(lines_of failed)" || -n "$(unfinished_steps)" ]]; then
        report_failures
        unfinished_steps
        exit 1
    fi
    if [ -n "$(lines_of warnings)" ]; then echo "all that could run has passed"; else echo "all passed"; fi
}

# run_steps FUNCTION DIRECTORY: the directory gets the log of each step. `report` then gives the result.
run_steps() {
    RESULTS="$2"
    expected=()
    background=()
    last_computing_job=""
    busy_seconds_before="$(busy_seconds)"
    mkdir -p "${RESULTS%/*}"
    exec {results_lock}>"$RESULTS.lock"
    flock --nonblock "$results_lock" || { echo "another run writes to $RESULTS; wait for it, or stop it" >&2; exit 2; }
    rm -rf "$RESULTS"
    mkdir -p "$RESULTS"
    touch "$RESULTS/durations"
    trap 'stop_steps; report_failures; exit 130' INT TERM HUP
    "$1"
    collect
}
