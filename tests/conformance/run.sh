#!/usr/bin/env bash
# Runs one scenario with other people's HTTP clients: directly and behind nginx and HAProxy, with and without TLS.
# VAULTDB_BINARY=target/debug/vaultdb tests/conformance/run.sh [ARGUMENTS OF PYTEST]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
# The namespace frees the ports of the manual, and keeps the browser and the toolchains from calling home.
scripts/own-network.sh true 2>/dev/null || skip "this user cannot create a network namespace"
tools="$(scripts/python-tool.sh openapi-python-client==0.29.1 requests==2.34.2 httpx==0.28.1 playwright==1.66.1 pytest==9.0.3)"

unset "${!VAULTDB_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
cd tests/conformance
PATH="$tools:$PATH" TEST_VAULTDB="$binary" PYTHONDONTWRITEBYTECODE=1 exec ../../scripts/own-network.sh pytest "$@"
