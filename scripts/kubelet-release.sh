#!/usr/bin/env bash
# Prints the directory of the kubelet, kube-proxy and CoreDNS: KUBELET_PROGRAMS, or a cache. See conda-programs.sh.
exec "$(dirname "$0")/conda-programs.sh" kubelet "kubelet kube-proxy coredns" kubernetes-node=1.34.3 coredns=1.8.4
