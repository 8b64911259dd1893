#!/usr/bin/env bash
# Runs tests/etcd, which compares VaultDB with etcd and uses etcd's clients. docs/testing.md explains the tests.
# VAULTDB_BINARY=target/debug/vaultdb scripts/etcd-test.sh [--seed N] [--requests N] [ARGUMENTS OF PYTEST]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/.."
etcd="$(scripts/etcd-release.sh)"
tools="$(scripts/python-tool.sh aetcd==1.0.0 etcd3==0.12.0 grpcio==1.75.1 protobuf==6.33.0 hpack==4.1.0 pytest==9.0.3 \
    pytest-asyncio==1.3.0 pytest-mock==3.15.1 pytest-xdist==3.8.0 hypothesis==6.140.2 mock==5.2.0 tenacity==9.1.2 six==1.17.0)"

# They would configure the servers and clients under test.
unset "${!VAULTDB_@}" "${!ETCD@}"
cd tests/etcd
TEST_VAULTDB="$binary" TEST_ETCD_RELEASE="$etcd" PYTHONDONTWRITEBYTECODE=1 GRPC_ENABLE_FORK_SUPPORT=0 exec "$tools/pytest" "$@"
