#!/usr/bin/env bash
# Runs tests/memory_limits: nodes in containers with little memory must survive large loads. docs/internals/testing.md explains the cases.
# VAULTDB_BINARY=target/debug/vaultdb scripts/memory-test.sh [--full] [--mib N] [CASE...]
#
# Exits with 0 and a line that begins with "memory-test: skipped" if Docker is not usable.
set -euo pipefail

binary="$(realpath -e "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/.."
. scripts/compose-lib.sh

skip() { printf 'memory-test: skipped: %s\n' "$*"; exit 0; }

need_memory_limits "$binary"

tools="$(scripts/python-tool.sh h2==4.3.0)"
PYTHONPATH=scripts/lib exec "$tools/python" -B tests/memory_limits/main.py --binary "$binary" --image "$BASE_IMAGE" "$@"
