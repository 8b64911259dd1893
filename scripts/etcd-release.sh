#!/usr/bin/env bash
# Prints the directory of the etcd, etcdctl and etcdutl that tests compare with, or with --bench the newer ones of the benchmarks.
# That is the first of:
#
#   1. the directory in COMPARED_ETCD
#   2. that of the etcd in PATH, if it is a 3.5 that is recent enough
#   3. the packages of Debian 13, or with --bench those of Debian unstable, unpacked into a cache
set -euo pipefail

die() { printf 'etcd-release: %s\n' "$*" >&2; exit 1; }

case "${1:-}" in
"") PATCH_MIN=16 SUITE=trixie ;;
--bench) PATCH_MIN=30 SUITE=unstable ;;
*) die "usage: etcd-release.sh [--bench]" ;;
esac

# fits DIRECTORY SERIES: whether it has the three programs, in a version that SERIES matches and that is recent enough.
fits() {
    local version
    [ -x "$1/etcd" ] && [ -x "$1/etcdctl" ] && [ -x "$1/etcdutl" ] || return
    version="$("$1/etcd" --version | sed -n 's/^etcd Version: //p')"
    [[ "$version" == "$2"* ]] && printf '%s\n' "3.5.$PATCH_MIN" "$version" | sort --version-sort --check=quiet
}

if [ -n "${COMPARED_ETCD:-}" ]; then
    fits "$COMPARED_ETCD" "" || die "COMPARED_ETCD=$COMPARED_ETCD needs etcd, etcdctl and etcdutl 3.5.$PATCH_MIN or later"
    realpath "$COMPARED_ETCD"
elif etcd="$(command -v etcd)" && fits "${etcd%/*}" 3.5.; then
    realpath "${etcd%/*}"
else
    "$(dirname "$0")/debian-programs.sh" "$SUITE" etcd-server etcd-client ||
        die "set COMPARED_ETCD to a directory with etcd, etcdctl and etcdutl 3.5.$PATCH_MIN or later"
fi
