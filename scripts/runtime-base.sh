#!/usr/bin/env bash
# Provides the base image of the Dockerfile's runtime stage, unless it exists. Pulls it, or creates an equivalent one with
# debootstrap from apt's Debian mirror if no registry is reachable.
set -euo pipefail

IMAGE="debian:bookworm-slim"
SUITE="bookworm"
# After this time a registry counts as unreachable.
PULL_SECONDS_MAX="${PULL_SECONDS_MAX:-120}"

say() { printf 'runtime-base: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

as_root() {
    if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo "$@"; fi
}

command -v docker >/dev/null 2>&1 || die "docker is not installed"
docker info >/dev/null 2>&1 || die "the docker engine does not respond"

if docker image inspect "$IMAGE" >/dev/null 2>&1; then
    exit 0
fi
if timeout "$PULL_SECONDS_MAX" docker pull --quiet "$IMAGE" >/dev/null 2>&1; then
    say "pulled $IMAGE"
    exit 0
fi

command -v debootstrap >/dev/null 2>&1 ||
    die "no registry is reachable and debootstrap is not installed (apt-get install debootstrap)"
if [ "$(id -u)" -ne 0 ] && ! command -v sudo >/dev/null 2>&1; then
    die "no registry is reachable, and debootstrap needs root"
fi
mirror="$("$(dirname "$0")/debian-programs.sh" --mirror)"

# apt may have a proxy of its own.
if [ -z "${http_proxy:-}" ] && command -v apt-config >/dev/null 2>&1; then
    eval "$(apt-config shell http_proxy Acquire::http::Proxy)"
    if [ -n "${http_proxy:-}" ]; then export http_proxy; fi
fi

say "no registry is reachable: creating $IMAGE (2 min)"
work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-base.XXXXXX")"
trap 'as_root rm -rf "$work"' EXIT

if ! as_root env ${http_proxy:+http_proxy="$http_proxy"} \
    debootstrap --variant=minbase "$SUITE" "$work/root" "$mirror" >"$work/log" 2>&1; then
    tail -n 20 "$work/log" >&2
    die "debootstrap failed"
fi
# The public slim image has no package caches and documentation either.
as_root rm -rf "$work/root/var/cache/apt/archives" "$work/root/var/lib/apt/lists" \
    "$work/root/usr/share/doc" "$work/root/usr/share/man" "$work/root/usr/share/locale"
as_root mkdir -p "$work/root/var/cache/apt/archives/partial" "$work/root/var/lib/apt/lists/partial"
as_root tar -C "$work/root" --one-file-system -c . |
    docker import --change 'CMD ["bash"]' - "$IMAGE" >/dev/null
say "created $IMAGE"
