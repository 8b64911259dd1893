#!/usr/bin/env bash
# Runs tests/pods, which starts Kubernetes with real kubelets in namespaces of its own. docs/internals/testing.md explains the tests.
# VAULTDB_BINARY=target/debug/vaultdb tests/pods/run.sh [ARGUMENTS OF PYTEST]
set -euo pipefail

binary="$(realpath "${VAULTDB_BINARY:?set it to the binary to test}")"
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
PATH="$PATH:/usr/sbin:/sbin"
. scripts/compose-lib.sh

# find_programs VARIABLE COMMAND...: exports the directory that the command prints.
find_programs() {
    local output
    output="$("${@:2}" 2>&1)" || skip "$output"
    export "$1=${output##*$'\n'}"
}

[ "$(id -u)" -eq 0 ] || skip "a kubelet needs root"
[ -w /sys/fs/cgroup/memory/cgroup.procs ] || skip "it needs writable cgroups of version 1"
for program in containerd ctr runc iptables; do
    command -v "$program" >/dev/null || skip "$program is not installed"
done
output="$(scripts/own-network.sh sh -c 'ip link add type bridge && iptables -t nat -L -n && cat /proc/sys/net/bridge/*iptables' 2>&1)" ||
    skip "cannot create a network for pods: $output"
output="$(runs_in_base "$binary")" || skip "$output"
find_programs TEST_PROGRAMS scripts/kubernetes-release.sh
find_programs TEST_KUBELET scripts/kubelet-release.sh
find_programs TEST_CNI scripts/debian-programs.sh bookworm containernetworking-plugins
find_programs TEST_ETCD scripts/etcd-release.sh
find_programs TEST_SEAWEEDFS scripts/seaweedfs-release.sh
tools="$(scripts/python-tool.sh pytest==9.0.3 PyYAML==6.0.5)"

cd tests/pods
TEST_VAULTDB="$binary" PYTHONDONTWRITEBYTECODE=1 exec ../../scripts/own-network.sh "$tools/pytest" "$@"
