#!/usr/bin/env bash
# Prints the directory of the Kubernetes, Helm and Vault programs: KUBERNETES_PROGRAMS, or a cache. See conda-programs.sh.
exec "$(dirname "$0")/conda-programs.sh" kubernetes "kube-apiserver kube-controller-manager kube-scheduler kubeadm kubectl helm vault" \
    kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 vault=1.21.4
