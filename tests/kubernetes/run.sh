#!/usr/bin/env bash
# Runs tests/kubernetes, which starts Kubernetes, kubeadm, Helm and Vault on VaultDB. docs/internals/testing.md explains the tests.
# VAULTDB_BINARY=target/debug/vaultdb tests/kubernetes/run.sh [--store etcd [--record]] [ARGUMENTS OF PYTEST]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh

output="$(scripts/own-network.sh sh -c 'ip link add type bridge && ip link add type veth' 2>&1)" || skip "cannot create a network namespace: $output"
output="$(scripts/kubernetes-release.sh 2>&1)" || skip "$output"
programs="${output##*$'\n'}"
etcd="$(scripts/etcd-release.sh)/etcd"
tools="$(scripts/python-tool.sh pytest==9.0.3 PyYAML==6.0.5)"

# They would configure the servers under test, or send requests to a proxy.
unset "${!VAULTDB_@}" "${!ETCD@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
cd tests/kubernetes
TEST_VAULTDB="$binary" TEST_ETCD="$etcd" TEST_PROGRAMS="$programs" PYTHONDONTWRITEBYTECODE=1 \
    exec ../../scripts/own-network.sh "$tools/pytest" "$@"
