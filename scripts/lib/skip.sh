# shellcheck shell=bash
# Sourced by the drivers of test suites that not every machine can run.

# skip REASON: ends the driver successfully. The reason may be the output of a command, of which the last line counts.
# scripts/test.sh sets TEST_STEP to the name of the step, and reports the lines of the file SKIPPED_TESTS.
skip() {
    local line="${TEST_STEP:-$0}: ${1##*$'\n'}"
    echo "skipped: $line"
    echo "$line" >>"${SKIPPED_TESTS:-/dev/null}"
    exit 0
}
