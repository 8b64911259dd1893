#!/usr/bin/env bash
# Packages the release binary (or VAULTDB_BINARY) in dist/ (or DIST_DIR): a tar.gz, a Debian package, the container image
# vaultdb:VERSION (or DIST_IMAGE), the image vaultdb/etcd with the same tag, the clients, and their checksums. Nothing is written
# there unless all of them were built.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/compose-lib.sh
umask 022

CARGO_DEB_VERSION=3.8.0
# The image must add less than this to its base.
IMAGE_MB_MAX="${DIST_IMAGE_MB_MAX:-60}"
BINARY="${VAULTDB_BINARY:-${CARGO_TARGET_DIR:-target}/release/vaultdb}"
DIST_DIR="${DIST_DIR:-dist}"

say() { printf 'dist: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

[ -x "$BINARY" ] || die "$BINARY is missing: run make build"
reason="$(runs_in_base "$BINARY")" || die "$reason; see docs/internals/packaging.md"
VERSION="$("$BINARY" --version | cut -d ' ' -f 2)"
NAME="vaultdb-$VERSION-linux-$(uname -m)"
IMAGE="${DIST_IMAGE:-vaultdb:$VERSION}"
WORK="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-dist.XXXXXX")"
trap 'rm -rf "$WORK"' EXIT
FILES="$WORK/$NAME"
OUT="$WORK/out"

collect_files() {
    local shell
    mkdir -p "$FILES/completions" "$FILES/man" "$OUT"
    install --strip "$BINARY" "$FILES/vaultdb"
    install -m 0644 README.md CHANGELOG.md LICENSE config/vaultdb.toml deploy/debian/vaultdb.service "$FILES"
    for shell in bash zsh fish; do "$BINARY" completions "$shell" >"$FILES/completions/vaultdb.$shell"; done
    "$BINARY" man "$FILES/man" >/dev/null
    chmod 0644 "$FILES"/man/*
    gzip -9n "$FILES"/man/*
}

# The packages have the manual, but not the source. A link to a file that they lack becomes plain text.
collect_manual() {
    cp -R --no-preserve=mode docs "$FILES"
    find "$FILES" -name '*.md' -exec perl -MFile::Basename -0pi -e \
        's{\[([^][]*)\]\(([^):#]+)[^):]*\)}{-e dirname($ARGV) . "/$2" ? $& : $1}ge' {} +
}

build_archive() {
    tar -C "$WORK" --sort=name --owner=0 --group=0 --numeric-owner -czf "$OUT/$NAME.tar.gz" "$NAME"
}

build_debian_package() {
    local tool="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb/cargo-deb-$CARGO_DEB_VERSION"
    if [ ! -x "$tool/bin/cargo-deb" ]; then
        say "building cargo-deb $CARGO_DEB_VERSION in $tool"
        # It needs no optimization: without default features, the system's xz does the work.
        CARGO_PROFILE_DEV_DEBUG=false PATH="$PATH:$tool/bin" \
            cargo install --quiet --locked --debug --no-default-features --root "$tool" "cargo-deb@$CARGO_DEB_VERSION"
    fi
    ln -s "$FILES" "$WORK/release"
    CARGO_TARGET_DIR="$WORK" "$tool/bin/cargo-deb" --no-build --no-strip --fast --deb-version "${VERSION/-/\~}-1" \
        --output "$OUT/" >/dev/null
}

image_bytes() { docker history --human=false --format '{{.Size}}' "$1" | awk '{ sum += $1 } END { printf "%.0f", sum }'; }

build_image() {
    local added_mb
    # Not this machine's own bundle, to which its administrator may have added authorities.
    cat /usr/share/ca-certificates/mozilla/*.crt >"$FILES/authorities.pem" || die "install the package ca-certificates"
    docker build --quiet --file Dockerfile --build-arg BUILD_IMAGE="$BASE_IMAGE" --build-arg PREBUILT=vaultdb \
        --build-arg AUTHORITIES=authorities.pem --tag "$IMAGE" "$FILES" >"$WORK/build.log" 2>&1 ||
        die "docker build failed: $(cat "$WORK/build.log")"
    added_mb=$((($(image_bytes "$IMAGE") - $(image_bytes "$BASE_IMAGE")) / 1000000))
    say "$IMAGE adds $added_mb MB to $BASE_IMAGE"
    [ "$added_mb" -lt "$IMAGE_MB_MAX" ] || die "the image must add less than $IMAGE_MB_MAX MB"
    docker save "$IMAGE" | gzip --fast >"$OUT/$NAME-image.tar.gz"
}

build_etcd_image() {
    scripts/etcd-image.sh "$BINARY" "vaultdb/etcd:${IMAGE##*:}" "$OUT/$NAME-etcd.tar" "$FILES/authorities.pem"
    gzip --fast "$OUT/$NAME-etcd.tar"
}

collect_files
collect_manual
build_archive
build_debian_package
build_image
build_etcd_image
scripts/package-clients.sh "$OUT"
(cd "$OUT" && sha256sum vaultdb* >SHA256SUMS)
mkdir -p "$DIST_DIR"
mv "$OUT"/* "$DIST_DIR"
du -h "$DIST_DIR"/*
