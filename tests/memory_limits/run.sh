#!/usr/bin/env bash
# Runs tests/memory_limits: nodes in containers with little memory must survive large loads. docs/internals/testing.md explains the cases.
# VAULTDB_BINARY=target/debug/vaultdb tests/memory_limits/run.sh [--full] [--mib N] [CASE...]
set -euo pipefail

binary="$(realpath -e "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
. scripts/compose-lib.sh

need_memory_limits "$binary"

tools="$(scripts/python-tool.sh h2==4.3.0)"
PYTHONPATH=scripts/lib exec "$tools/python" -B tests/memory_limits/main.py --binary "$binary" --image "$BASE_IMAGE" "$@"
