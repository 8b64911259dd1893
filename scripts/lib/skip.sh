# shellcheck shell=bash
# Sourced by the drivers of test suites that not every machine can run.
#
# Both functions end the driver successfully. The reason may be the output of a command, of which the last line counts. scripts/test.sh
# sets TEST_STEP to the name of the step, and reports the lines of the files SKIPPED_TESTS and TEST_WARNINGS.

# skip REASON: this machine lacks something. That fails a run whose EXPECTED_SKIPS does not name the step.
skip() {
    local line="${TEST_STEP:-$0}: ${1##*$'\n'}"
    echo "skipped: $line"
    echo "$line" >>"${SKIPPED_TESTS:-/dev/null}"
    exit 0
}

# unavailable REASON: packages that others change daily cannot be downloaded or compiled. That never fails a run.
unavailable() {
    local line="${TEST_STEP:-$0} did not run: ${1##*$'\n'}"
    echo "warning: $line"
    echo "$line" >>"${TEST_WARNINGS:-/dev/null}"
    exit 0
}
