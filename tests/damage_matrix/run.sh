#!/usr/bin/env bash
# Runs the matrix of damaged files. docs/internals/testing.md explains the test.
# VAULTDB_BINARY=target/debug/vaultdb tests/damage_matrix/run.sh [--only REGEX] [--jobs N]
set -euo pipefail

binary="$(realpath -e "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh

scripts/own-network.sh unshare --mount --pid --mount-proc --kill-child true || skip "it needs namespaces"
PYTHONPATH=scripts/lib exec python3 -B tests/damage_matrix/main.py \
    --binary "$binary" --folder "$(realpath -m "${CARGO_TARGET_DIR:-target}/damage-matrix")" "$@"
