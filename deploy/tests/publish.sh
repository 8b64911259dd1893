#!/usr/bin/env bash
# Tests scripts/publish.sh with Debian's registry on loopback. The images are stand-ins, because a machine builds for one architecture.
set -Eeuo pipefail
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh

WAIT_SECONDS_MAX=60
VERSION="0.0.0-test$$"

pass() { printf 'ok    %s\n' "$*"; }
die() { printf 'publish-test: %s\n' "$*" >&2; exit 1; }
trap 'die "line $LINENO failed: $BASH_COMMAND"' ERR

start_registry() {
    local deadline=$((SECONDS + WAIT_SECONDS_MAX))
    cat >"$WORK/registry.yml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: "$WORK/registry"}}
http: {addr: "127.0.0.1:0"}
END
    env -i "$1/docker-registry" serve "$WORK/registry.yml" >"$WORK/registry.log" 2>&1 &
    REGISTRY_PID=$!
    until grep -qs 'listening on' "$WORK/registry.log"; do
        [ "$SECONDS" -lt "$deadline" ] || die "the registry has not started: $(cat "$WORK/registry.log")"
        sleep 0.1
    done
    REGISTRY="$(grep -oP 'listening on \K[0-9.:]+' "$WORK/registry.log")"
}

# write_image KIND MACHINE ARCHITECTURE: writes a file as `docker save` does. The command of the image tells which one it is.
write_image() {
    local digest
    tar -cf "$WORK/layer.tar" LICENSE
    digest="$(sha256sum "$WORK/layer.tar" | cut -d ' ' -f 1)"
    cat >"$WORK/config.json" <<END
{"os": "linux", "architecture": "$3", "config": {"Cmd": ["$1 $2"]}, "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]}}
END
    cat >"$WORK/manifest.json" <<END
[{"Config": "config.json", "RepoTags": ["vaultdb-$1-$2-$3:$VERSION"], "Layers": ["layer.tar"]}]
END
    tar -C "$WORK" -czf "$WORK/vaultdb-$VERSION-linux-$2-$1.tar.gz" manifest.json config.json layer.tar
}

get() {
    curl --fail --silent --show-error --noproxy '*' --max-time "$WAIT_SECONDS_MAX" "http://$REGISTRY/v2/$1" \
        --header 'Accept: application/vnd.docker.distribution.manifest.list.v2+json' \
        --header 'Accept: application/vnd.docker.distribution.manifest.v2+json, application/vnd.oci.image.manifest.v1+json'
}

# published NAME ARCHITECTURE: prints the command of the image that such a machine would pull.
published() {
    local digest
    digest="$(get "$1/manifests/$VERSION" | jq -r ".manifests[] | select(.platform.architecture == \"$2\").digest")"
    digest="$(get "$1/manifests/$digest" | jq -r .config.digest)"
    get "$1/blobs/$digest" | jq -r '.config.Cmd[0]'
}

publish() { scripts/publish.sh "$REGISTRY/Owner/VaultDB" "$VERSION" "$WORK" >"$WORK/output" 2>&1; }

expect_refusal() {
    if publish; then die "publish.sh has not refused an image that $1"; fi
    grep -qF "$1" "$WORK/output" || die "$(cat "$WORK/output")"
    [ "$(get _catalog | jq -c .repositories)" = "[]" ]
    pass "nothing is published if an image $1"
}

clean_up() {
    [ -z "${REGISTRY_PID:-}" ] || kill "$REGISTRY_PID" || true
    wait
    docker images --format '{{.Repository}}:{{.Tag}}' | grep -E ":$VERSION(-|$)" | xargs -r docker image rm >/dev/null || true
    rm -rf "$WORK"
}

docker info >/dev/null 2>&1 || skip "the docker engine does not respond"
output="$(scripts/kubernetes-release.sh 2>&1)" || skip "$output"
PATH="${output##*$'\n'}:$PATH"
programs="$(scripts/debian-programs.sh bookworm docker-registry)"
WORK="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-publish-test.XXXXXX")"
trap clean_up EXIT
trap 'exit 130' INT TERM
export HELM_{CACHE,CONFIG,DATA}_HOME="$WORK/helm"
start_registry "$programs"

write_image image x86_64 amd64
write_image image aarch64 arm64
write_image etcd x86_64 amd64
expect_refusal "is missing"
write_image etcd aarch64 amd64
expect_refusal "is for amd64, not for arm64"

write_image etcd aarch64 arm64
publish || die "$(cat "$WORK/output")"
[ "$(published owner/vaultdb amd64)" = "image x86_64" ]
[ "$(published owner/vaultdb arm64)" = "image aarch64" ]
[ "$(published owner/vaultdb/etcd amd64)" = "etcd x86_64" ]
[ "$(published owner/vaultdb/etcd arm64)" = "etcd aarch64" ]
pass "both images are published for both architectures"

helm template --plain-http "oci://$REGISTRY/owner/vaultdb/chart/vaultdb" --version "$VERSION" >"$WORK/manifests.yaml"
[ "$(grep -oP '^ *image: "?\K[^"]+' "$WORK/manifests.yaml" | sort -u)" = "$REGISTRY/owner/vaultdb:$VERSION" ]
pass "the published chart names the published image"

publish || die "$(cat "$WORK/output")"
pass "the job can be repeated"
