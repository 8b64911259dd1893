#!/usr/bin/env bash
# Starts a node in each image, waits for it, and writes and reads a key: deploy/tests/images.sh IMAGE ETCD_IMAGE
set -euo pipefail

[ $# -eq 2 ] || { echo "usage: images.sh IMAGE ETCD_IMAGE" >&2; exit 2; }
SECONDS_MAX=120

# in_container [FLAG...] IMAGE: runs the script on standard input. The node ends with it.
in_container() { docker run --rm --network none --entrypoint timeout "$@" --verbose "$SECONDS_MAX" sh -ec "$(cat)"; }

# With the restrictions of the chart's pods, which tests/pods runs.
in_container --read-only --cap-drop ALL "$1" <<'END'
[ "$(id -u)" = 10001 ]
vaultdb -id node0 &
until vaultdb probe --url http://localhost:11000/readyz; do kill -0 $!; sleep 0.2; done
vaultdb put color blue
[ "$(vaultdb get color)" = blue ]
END
echo "ok    a node runs in the image"

in_container "$2" <<'END'
etcd &
until etcdctl endpoint health; do kill -0 $!; sleep 0.2; done
etcdctl put color blue
[ "$(etcdctl get color --print-value-only)" = blue ]
etcdctl snapshot save s.db
etcdutl snapshot status s.db
END
echo "ok    the image for etcd mode has etcd, etcdctl and etcdutl"
