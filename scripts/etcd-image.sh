#!/usr/bin/env bash
# Builds the image that takes the place of etcd's, and writes it to a file in the format of `docker save`:
# scripts/etcd-image.sh BINARY IMAGE FILE [AUTHORITIES]
#
# etcdctl and etcdutl are those of Debian 13.
set -euo pipefail

[ $# -ge 3 ] || { echo "usage: etcd-image.sh BINARY IMAGE FILE [AUTHORITIES]" >&2; exit 2; }
binary="$1" image="$2" file="$3" authorities="${4:-/dev/null}"
scripts="$(dirname "$0")"
umask 022

tools="$("$scripts/debian-programs.sh" trixie etcd-server etcd-client)"
context="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-etcd-image.XXXXXX")"
trap 'rm -rf "$context"' EXIT
root="$context/root"

install -D --strip "$binary" "$root/usr/local/bin/vaultdb"
ln -s vaultdb "$root/usr/local/bin/etcd"
install "$tools/etcdctl" "$tools/etcdutl" "$root/usr/local/bin"
install -D -m 0644 "$authorities" "$root/etc/ssl/certs/ca-certificates.crt"
install -D -m 0644 "$scripts/../LICENSE" "$root/usr/share/doc/vaultdb/copyright"
install -D -m 0644 "$tools/../share/doc/etcd-client/copyright" "$root/usr/share/doc/etcd-client/copyright"
cp "$scripts/../deploy/etcd-image/Dockerfile" "$context"
log="$(docker build --quiet --tag "$image" "$context" 2>&1)" || { echo "etcd-image: docker build failed: $log" >&2; exit 1; }
docker save --output "$file" "$image"
docker image rm "$image" >/dev/null
