#!/usr/bin/env bash
# Pushes both container images for all platforms, and the Helm chart: scripts/publish.sh REPOSITORY VERSION DIRECTORY
#
# REPOSITORY is the name of the image without a tag. The image for etcd mode goes to REPOSITORY/etcd, and the chart to
# REPOSITORY/chart/vaultdb. DIRECTORY has the images for x86_64 and aarch64, named as by scripts/dist.sh. Docker and Helm must be logged in.
set -euo pipefail

[ $# -eq 3 ] || { echo "usage: publish.sh REPOSITORY VERSION DIRECTORY" >&2; exit 2; }
# Registries take only lowercase names.
repository="${1,,}"
version="$2"
directory="$(realpath "$3")"
cd "$(dirname "$0")/.."
work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-publish.XXXXXX")"
trap 'rm -rf "$work"' EXIT

# What `uname -m` prints on each of Docker's architectures.
declare -A MACHINES=([amd64]=x86_64 [arm64]=aarch64)

# `docker push` needs no TLS on loopback. The other commands have to be told.
manifest_flags=()
helm_flags=()
if [[ "$repository" =~ ^(localhost|127\.0\.0\.1):[0-9]+/ ]]; then
    manifest_flags=(--insecure)
    helm_flags=(--plain-http)
fi

die() { printf 'publish: %s\n' "$*" >&2; exit 1; }

# load KIND NAME: tags the images in the files of this kind as NAME:VERSION-ARCHITECTURE.
load() {
    local architecture file image found
    for architecture in "${!MACHINES[@]}"; do
        file="$directory/vaultdb-$version-linux-${MACHINES[$architecture]}-$1.tar.gz"
        [ -f "$file" ] || die "$file is missing"
        image="$(docker load --quiet --input "$file" | sed -n 's/^Loaded image: //p')"
        found="$(docker image inspect --format '{{.Architecture}}' "$image")"
        [ "$found" = "$architecture" ] || die "$file is for $found, not for $architecture"
        docker tag "$image" "$2:$version-$architecture"
    done
}

# push NAME: NAME:VERSION becomes the list of the images of all architectures.
push() {
    local architecture images=()
    for architecture in "${!MACHINES[@]}"; do
        docker push "$1:$version-$architecture"
        images+=("$1:$version-$architecture")
    done
    docker manifest create "${manifest_flags[@]}" --amend "$1:$version" "${images[@]}"
    docker manifest push "${manifest_flags[@]}" --purge "$1:$version"
}

cp -R deploy/helm/vaultdb "$work"
sed -i "s|^  repository: vaultdb$|  repository: $repository|" "$work/vaultdb/values.yaml"
helm package "$work/vaultdb" --version "$version" --app-version "$version" --destination "$work"
load image "$repository"
load etcd "$repository/etcd"

push "$repository"
push "$repository/etcd"
# The chart comes last, so it never names an image that is missing.
helm push "${helm_flags[@]}" "$work/vaultdb-$version.tgz" "oci://$repository/chart"
