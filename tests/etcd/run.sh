#!/usr/bin/env bash
# Runs tests/etcd, which compares VaultDB with etcd and uses etcd's clients. docs/internals/testing.md explains the tests.
# VAULTDB_BINARY=target/debug/vaultdb tests/etcd/run.sh [--seed N] [--requests N] [--takeovers N] [ARGUMENTS OF PYTEST]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
etcd="$(scripts/etcd-release.sh)"
# The locks of etcd3 need this old tenacity; tooz needs these old oslo packages and testtools.
tools="$(scripts/python-tool.sh aetcd==1.0.0 etcd3==0.12.0 grpcio==1.75.1 protobuf==6.33.0 hpack==4.1.0 pytest==9.0.3 \
    pytest-asyncio==1.3.0 pytest-mock==3.15.1 pytest-xdist==3.8.0 hypothesis==6.140.2 mock==5.2.0 tenacity==6.3.1 six==1.17.0 \
    etcd3gw==2.7.0 tooz==3.1.0 oslotest==6.2.0 oslo.utils==7.4.0 oslo.serialization==5.6.0 testtools==2.7.2 \
    psycopg2-binary==2.9.10 PyYAML==6.0.5 grpcio-tools==1.75.1 PyJWT==2.15.1 cryptography==51.0.1)"

# They would configure the servers and clients under test.
unset "${!VAULTDB_@}" "${!ETCD@}"
cd tests/etcd
TEST_VAULTDB="$binary" TEST_ETCD_RELEASE="$etcd" PYTHONDONTWRITEBYTECODE=1 GRPC_ENABLE_FORK_SUPPORT=0 exec "$tools/pytest" "$@"
