#!/usr/bin/env bash
# Runs an operator at random on five nodes. docs/internals/testing.md explains the test.
# VAULTDB_BINARY=target/debug/vaultdb tests/operator/run.sh [--sequences N] [--seed S] [--jobs J]
set -euo pipefail

binary="$(realpath -e "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh

scripts/own-network.sh unshare --mount --pid --mount-proc --kill-child \
    sh -c 'ip link add type bridge && ip link add type veth && nsenter --version >/dev/null' || skip "it needs namespaces and bridges"
PYTHONPATH=scripts/lib:tests/damage_matrix exec python3 -B tests/operator/main.py \
    --binary "$binary" --folder "$(realpath -m "${CARGO_TARGET_DIR:-target}/operator")" "$@"
