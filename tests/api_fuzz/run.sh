#!/usr/bin/env bash
# Sends requests generated from /openapi.json to a secure node, without and with a token (schemathesis). Fails at a server error or
# a response that the document does not describe:
# VAULTDB_BINARY=target/debug/vaultdb tests/api_fuzz/run.sh [EXAMPLES] [SEED]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
tools="$(scripts/python-tool.sh schemathesis==4.32.5)"

# POST /join makes the node dial generated addresses. A network namespace keeps that on this machine.
if [ -z "${API_FUZZ_IN_NAMESPACE:-}" ]; then
    unshare --map-root-user --net true 2>/dev/null || skip "this user cannot create a network namespace"
    API_FUZZ_IN_NAMESPACE=yes VAULTDB_BINARY="$binary" exec unshare --map-root-user --net tests/api_fuzz/run.sh "$@"
fi
ip link set lo up
# The node would take it for a setting.
unset VAULTDB_BINARY

directory="$(mktemp -d)"
cd "$directory"
head -c 32 /dev/urandom | base64 >secret
"$binary" -id fuzzed --cluster-secret-file secret data 2>node.log &
trap 'kill "$!"; wait; rm -rf "$directory"' EXIT
timeout 60 sh -c 'until grep -q "ready: " node.log; do sleep 0.1; done' || { cat node.log; exit 1; }

# As documented, a future revision or a limit of a millisecond is answered with 503 or 504.
# The last two keep watches and long polls from waiting.
cat >schemathesis.toml <<'END'
[parameters]
"query.min_revision" = "0"
"query.max_staleness" = "30s"
"query.timeout" = "30s"
"query.until" = "1"
"query.changed_since" = "0"

# A lock that is taken is only tried.
[[operations]]
include-operation-id = "postLock"
parameters = { "query.timeout" = "1ms" }
END

fuzz() {
    "$tools/schemathesis" run https://localhost:11000/openapi.json --tls-verify data/ca.pem --no-color \
        --checks not_a_server_error,status_code_conformance,content_type_conformance \
        --checks response_headers_conformance,response_schema_conformance \
        --phases coverage,fuzzing --suppress-health-check all --warnings off --request-timeout 60 "$@"
}
fuzz --max-examples "${1:-10}" --seed "${2:-1}"
fuzz --max-examples "${1:-10}" --seed "${2:-1}" --header "Authorization: Bearer $("$binary" token admin data)"
