#!/usr/bin/env bash
# Runs tests/combined_faults for each seed, JOBS of them at once. docs/internals/testing.md explains the test.
# VAULTDB_BINARY=target/debug/vaultdb [PREVIOUS_BINARY=FILE] [SEEDS="$(seq 100)"] [JOBS=2] tests/combined_faults/run.sh
set -euo pipefail

binary="$(realpath -e "${VAULTDB_BINARY:?set it to the binary to test}")"
previous="${PREVIOUS_BINARY:+$(realpath -e "$PREVIOUS_BINARY")}"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
. scripts/compose-lib.sh
PATH="$PATH:/usr/sbin:/sbin"

[[ -w /dev/loop-control && "$EUID" -eq 0 ]] || skip "it needs root and loop devices"
command -v mkfs.ext4 >/dev/null || skip "mkfs.ext4 is not installed"
need_memory_limits "$binary"
commit="$(tail -n 1 scripts/releases.txt | cut -d ' ' -f 2)"
previous="${previous:-$(realpath -m "${CARGO_TARGET_DIR:-target}/releases/$commit/vaultdb")}"
[ -x "$previous" ] || skip "scripts/previous-release.sh has not built $previous"

PYTHONPATH=scripts/lib xargs --max-args 1 --max-procs "${JOBS:-2}" \
    python3 -B tests/combined_faults/main.py --binary "$binary" --previous "$previous" --image "$BASE_IMAGE" <<<"${SEEDS:-9 15 56}"
