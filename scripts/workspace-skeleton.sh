#!/usr/bin/env bash
# Copies the workspace in the current directory without its code: scripts/workspace-skeleton.sh DIRECTORY
#
# Every target in the copy is empty, so a build there compiles only the dependencies, with the features and flags of the real build.
set -euo pipefail

skeleton="${1:?usage: workspace-skeleton.sh DIRECTORY}"
metadata="$(cargo metadata --no-deps --format-version 1)"

# paths FIELD: prints the values of this field of the metadata, relative to the workspace.
paths() { grep -oP "\"$1\":\"\\K[^\"]+" <<<"$metadata" | xargs -d '\n' realpath --relative-to=.; }

{
    printf '%s\n' Cargo.lock .cargo/config.toml
    paths manifest_path
    # These wrap the compilers.
    grep -oP '"\Kscripts/[^"]+' .cargo/config.toml
} | xargs -d '\n' cp --parents --target-directory="$skeleton"

paths src_path | while read -r file; do
    mkdir -p "$(dirname "$skeleton/$file")"
    printf '#![allow(warnings)]\nfn main() {}\n' >"$skeleton/$file"
done
