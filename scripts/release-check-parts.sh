#!/usr/bin/env bash
# Divides the steps of the release check among jobs, and prints them as JSON for the matrix of the workflow.
#
# Every job runs the steps before the first `collect` as its preparation. Each later step is in exactly one job.
set -euo pipefail
cd "$(dirname "$0")/.."

# A job stays within this even if all its steps run into their timeouts. GitHub's limit is 360.
JOB_MINUTES_MAX=270
# A job needs this long for the checkout, the toolchain and the packages of the system.
SETUP_MINUTES=15

preparation=()
preparation_minutes=""
steps=()
minutes=$SETUP_MINUTES
parts=()

end_part() {
    parts+=("{\"preparation\": \"${preparation[*]}\", \"steps\": \"${steps[*]}\", \"minutes\": $minutes}")
    steps=()
    minutes=$preparation_minutes
}

# The next functions take the place of those in lib/steps.sh.

add_step() {
    if ((preparation_minutes + $2 > JOB_MINUTES_MAX)); then
        echo "release-check-parts: the $2 minutes of $1 do not fit into a job of $JOB_MINUTES_MAX; divide the step" >&2
        exit 1
    fi
    if ((minutes + $2 > JOB_MINUTES_MAX)); then end_part; fi
    steps+=("$1")
    minutes=$((minutes + $2))
}

always() { add_step "$@"; }
waiting() { add_step "$@"; }
computing() { add_step "$@"; }
timed() { add_step "$@"; }

# During the preparation, a step in the background ends before the builds beside it would time out.
beside() {
    if [ -z "$preparation_minutes" ]; then add_step "$1" 0; else add_step "$@"; fi
}

collect() {
    if [ -z "$preparation_minutes" ]; then
        preparation=("${steps[@]}")
        preparation_minutes=$minutes
        steps=()
    fi
}

eval "$(sed -n '/^tier_release_check() {$/,/^}$/p' scripts/test.sh)"
# The commands of the steps are not run, but they name this variable.
SEED_OF_RUN="" tier_release_check
end_part
IFS=,
echo "[${parts[*]}]"
