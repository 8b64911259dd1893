#!/usr/bin/env bash
# Runs the tests of Kubernetes or etcd on VaultDB, from the packages of Debian unstable. docs/internals/testing.md explains them.
# VAULTDB_BINARY=target/debug/vaultdb tests/peer_suites/run.sh kubernetes|etcd [--only REGEX] [--jobs N]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh

packages=(golang-go golang-k8s-apiserver-dev golang-k8s-client-go-dev golang-etcd-server-dev golang-github-stretchr-testify-dev)
programs="$(scripts/debian-programs.sh --go unstable "${packages[@]}")" ||
    unavailable "the packages of Debian unstable cannot be downloaded"
exec python3 -B tests/peer_suites/run.py --vaultdb "$binary" --debian "${programs%/usr/bin}" \
    --output "$(realpath -m "${CARGO_TARGET_DIR:-target}")/peer-suites" "$@"
