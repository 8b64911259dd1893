#!/usr/bin/env bash
# Fails if a crate in one of the lock files has an advisory in the RustSec database, or was withdrawn from the registry.
# It downloads the database from GitHub. deny.toml has the exceptions. Further arguments go to `cargo deny check`.
set -euo pipefail
cd "$(dirname "$0")/.."

programs="$(scripts/conda-programs.sh deny cargo-deny cargo-deny=0.19.0)"
status=0
for folder in . bench/etcd tests/fuzz; do
    echo "$folder/Cargo.lock"
    "$programs/cargo-deny" --manifest-path "$folder/Cargo.toml" --workspace --locked check --config "$PWD/deny.toml" "$@" advisories || status=1
done
exit "$status"
