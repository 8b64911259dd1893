#!/usr/bin/env bash
# Pushes the container image for all platforms, and the Helm chart that uses it: scripts/publish.sh REPOSITORY VERSION
#
# REPOSITORY is the name of the image without a tag. The chart goes to REPOSITORY/chart/vaultdb. Docker must have the images
# vaultdb:VERSION-amd64 and vaultdb:VERSION-arm64, and both Docker and Helm must be logged in.
set -euo pipefail
cd "$(dirname "$0")/.."

[ $# -eq 2 ] || { echo "usage: publish.sh REPOSITORY VERSION" >&2; exit 2; }
# Registries take only lowercase names.
repository="${1,,}" version="$2"
work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-publish.XXXXXX")"
trap 'rm -rf "$work"' EXIT

cp -R deploy/helm/vaultdb "$work"
sed -i "s|^  repository: vaultdb$|  repository: $repository|" "$work/vaultdb/values.yaml"
helm package "$work/vaultdb" --version "$version" --app-version "$version" --destination "$work"

images=()
for platform in amd64 arm64; do
    docker tag "vaultdb:$version-$platform" "$repository:$version-$platform"
    docker push "$repository:$version-$platform"
    images+=("$repository:$version-$platform")
done
docker manifest create "$repository:$version" "${images[@]}"
docker manifest push "$repository:$version"
# The chart comes last, so it never names an image that is missing.
helm push "$work/vaultdb-$version.tgz" "oci://$repository/chart"
