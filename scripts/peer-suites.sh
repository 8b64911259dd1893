#!/usr/bin/env bash
# Runs the tests of Kubernetes or etcd on VaultDB, from the packages of Debian unstable. docs/internals/testing.md explains them.
# VAULTDB_BINARY=target/debug/vaultdb scripts/peer-suites.sh kubernetes|etcd [--only REGEX] [--jobs N] [--build]
# scripts/peer-suites.sh --download
#
# If it cannot run them, it prints a line that begins with "peer-suites: skipped".
set -euo pipefail

scripts="$(dirname "$0")"
packages=(golang-go golang-k8s-apiserver-dev golang-k8s-client-go-dev golang-etcd-server-dev golang-github-stretchr-testify-dev)

if ! programs="$("$scripts/debian-programs.sh" --go unstable "${packages[@]}")"; then
    echo "peer-suites: skipped for Debian unstable: its packages cannot be downloaded"
elif [ "$*" != --download ]; then
    exec python3 -B "$scripts/../tests/peer_suites/run.py" --vaultdb "$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")" \
        --debian "${programs%/usr/bin}" --output "$(realpath -m "${CARGO_TARGET_DIR:-$scripts/../target}")/peer-suites" "$@"
fi
