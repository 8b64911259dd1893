#!/usr/bin/env bash
# Prints the directory of the Kubernetes, Helm and Vault programs that tests and benchmarks use. That is KUBERNETES_PROGRAMS, or else
# a cache, into which micromamba or conda installs them from conda-forge. On failure, the last line of standard error is the reason.
set -euo pipefail

PACKAGES=(kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 vault=1.21.4)
PROGRAMS=(kube-apiserver kube-controller-manager kube-scheduler kubeadm kubectl helm vault)

die() { printf '%s\n' "$*" >&2; exit 1; }

if [ -n "${KUBERNETES_PROGRAMS:-}" ]; then
    for program in "${PROGRAMS[@]}"; do
        [ -x "$KUBERNETES_PROGRAMS/$program" ] || die "KUBERNETES_PROGRAMS=$KUBERNETES_PROGRAMS has no $program"
    done
    realpath "$KUBERNETES_PROGRAMS"
    exit
fi

prefix="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb/kubernetes"
if [ "$(cat "$prefix/installed" 2>/dev/null)" != "${PACKAGES[*]}" ]; then
    installer="$(command -v micromamba || command -v conda)" ||
        die "install micromamba, or set KUBERNETES_PROGRAMS to a directory with ${PROGRAMS[*]}"
    rm -rf "$prefix"
    "$installer" create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "${PACKAGES[@]}" >&2 ||
        die "${installer##*/} could not install ${PACKAGES[*]}"
    echo "${PACKAGES[*]}" >"$prefix/installed"
fi
echo "$prefix/bin"
