#!/usr/bin/env bash
# Tests deploy/ and the packages of the release binary (or VAULTDB_BINARY), which it builds in a temporary directory.
#
# If Docker is not usable, it only validates the Kubernetes manifest.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
. scripts/compose-lib.sh

# By `systemd-analyze security`, from 0 to 100. A unit without hardening has more than 90.
EXPOSURE_MAX=20
BINARY="${VAULTDB_BINARY:-${CARGO_TARGET_DIR:-target}/release/vaultdb}"

pass() { printf 'ok    %s\n' "$*"; }
die() { printf 'dist-test: %s\n' "$*" >&2; exit 1; }
trap 'die "line $LINENO failed: $BASH_COMMAND"' ERR

# check_links DIRECTORY: the README leads to the manual, and every relative link in a page leads to a file.
check_links() {
    local page link
    grep -qF '](docs/start/quickstart.md)' "$1/README.md" || die "$1/README.md does not link to the quickstart"
    while IFS=: read -r page link; do
        [ -e "${page%/*}/$link" ] || die "$page has a dead link to $link"
    done < <(grep -roP --include '*.md' '\]\(\K[^):#]+(?=[#)])' "$1")
}

tools="$(scripts/python-tool.sh kubernetes-validate==1.37.0)"
"$tools/kubernetes-validate" --strict --quiet deploy/kubernetes/vaultdb.yaml
pass "the manifest matches the Kubernetes schema"

[ -x "$BINARY" ] || die "$BINARY is missing: run make build"
command -v dpkg-shlibdeps >/dev/null || skip "dpkg-dev is not installed"
code=0
reason="$(runs_in_base "$BINARY")" || code=$?
case "$code" in 0) ;; 1) skip "$reason" ;; *) die "$reason" ;; esac

WORK="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-dist-test.XXXXXX")"
export DIST_DIR="$WORK/dist" DIST_IMAGE="vaultdb:dist-test-$$"
ETCD_IMAGE="vaultdb/etcd:${DIST_IMAGE#*:}"
untagged_images >"$WORK/untagged-before"
trap 'for image in "$DIST_IMAGE" "$ETCD_IMAGE"; do remove_image "$image" "$WORK/untagged-before"; done; rm -rf "$WORK"' EXIT
# The limit is meant for a release. A debug build is about twice as large.
if [[ "$BINARY" == */debug/* ]]; then export DIST_IMAGE_MB_MAX=90; fi
scripts/dist.sh
[ "$(cd "$DIST_DIR" && sha256sum --check SHA256SUMS | grep -c ': OK$')" = 7 ]
pass "seven packages match their checksums"

tar -C "$WORK" --strip-components=1 -xzf "$DIST_DIR"/vaultdb-*-"$(uname -m)".tar.gz
[ "$("$WORK/vaultdb" --version)" = "$("$BINARY" --version)" ]
check_links "$WORK"
pass "the binary in the tar.gz runs, and its manual has no dead link"

deploy/tests/clients.sh "$WORK/vaultdb" "$DIST_DIR"

dpkg-deb --extract "$DIST_DIR"/*.deb "$WORK/root"
check_links "$WORK/root/usr/share/doc/vaultdb"
pass "the manual in the Debian package has no dead link"

# systemd cannot run in an unprivileged container, so the unit is only analyzed. It refers to the binary by its path.
sed "s|=/usr/bin/|=$WORK/root/usr/bin/|" "$(find "$WORK/root" -name vaultdb.service)" >"$WORK/vaultdb.service"
systemd-analyze verify --man=no --recursive-errors=no "$WORK/vaultdb.service"
systemd-analyze security --offline=yes --threshold="$EXPOSURE_MAX" "$WORK/vaultdb.service" | tail -n 1
pass "the systemd unit is valid and hardened"

docker run --rm --network none -v "$DIST_DIR:/dist:ro" -v "$PWD/deploy/tests:/tests:ro" "$BASE_IMAGE" /tests/debian.sh
pass "the Debian package is installed, started, reinstalled and removed"

docker image rm "$DIST_IMAGE" >/dev/null
docker load --quiet --input "$DIST_DIR"/*-image.tar.gz
docker load --quiet --input "$DIST_DIR"/*-etcd.tar.gz
deploy/tests/images.sh "$DIST_IMAGE" "$ETCD_IMAGE"
