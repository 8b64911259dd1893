#!/usr/bin/env bash
# Runs a scenario of faults on real nodes. docs/internals/testing.md explains the scenarios, and --help lists the options.
# VAULTDB_BINARY=target/debug/vaultdb [PREVIOUS_BINARY=FILE] tests/faults/run.sh SCENARIO [OPTION...]
set -euo pipefail

binary="$(realpath -e "${VAULTDB_BINARY:?set it to the binary to test}")"
previous="${PREVIOUS_BINARY:+$(realpath -e "$PREVIOUS_BINARY")}"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
PATH="$PATH:/usr/sbin:/sbin"
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"

if [ "${1:-}" = memory ]; then
    docker info >/dev/null 2>&1 || skip "it needs a docker engine that responds"
    [ "$(docker info --format '{{.MemoryLimit}}')" = true ] || skip "the docker engine cannot limit memory"
else
    scripts/own-network.sh unshare --mount --pid --mount-proc --kill-child \
        sh -c 'ip link add type bridge && ip link add type veth && nsenter --version >/dev/null' || skip "it needs namespaces and bridges"
fi
case "${1:-}" in
runbooks)
    TEST_ETCD_RELEASE="$(scripts/etcd-release.sh)"
    export TEST_ETCD_RELEASE
    ;;
limits)
    [[ -w /dev/loop-control && "$EUID" -eq 0 ]] || skip "it needs root and loop devices"
    command -v mkfs.ext4 >/dev/null || skip "mkfs.ext4 is not installed"
    commit="$(tail -n 1 scripts/releases.txt | cut -d ' ' -f 2)"
    export TEST_PREVIOUS_RELEASE="${previous:-$target/releases/$commit/vaultdb}"
    [ -x "$TEST_PREVIOUS_RELEASE" ] || skip "scripts/previous-release.sh has not built $TEST_PREVIOUS_RELEASE"
    ;;
esac
# The scenario `memory` speaks HTTP/2.
tools="$(scripts/python-tool.sh h2==4.3.0)"
PYTHONPATH=scripts/lib exec "$tools/python" -B tests/faults/main.py --binary "$binary" --folder "$target/faults" "$@"
