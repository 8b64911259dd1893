#!/usr/bin/env bash
# Packages the clients: scripts/package-clients.sh DIRECTORY
# It writes the crate vaultdb-client, the crate vaultdb-kv on which that depends, and the wheel vaultdb-client.
set -euo pipefail

out="$(realpath "${1:?usage: package-clients.sh DIRECTORY}")"
cd "$(dirname "$0")/.."
work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-clients.XXXXXX")"
trap 'rm -rf "$work"' EXIT

# Cargo need not compile the packages, because deploy/tests/clients.sh builds a program on them.
cargo package --quiet --locked --no-verify --allow-dirty --target-dir "$work" -p vaultdb-kv -p vaultdb-client
cp "$work"/package/*.crate "$out"

tools="$(scripts/python-tool.sh hatchling==1.33.0)"
cd clients/python
"$tools/hatchling" build --target wheel --directory "$out" >/dev/null
