#!/usr/bin/env bash
# Simulates clusters with new seeds for DURATION (default 5m) or --count N runs, from SEED on. See docs/internals/testing.md.
# --fixed always runs the same seeds: four of them twice, to check that a run repeats, and one for each scenario. --bugs searches for the
# planted bugs.
set -euo pipefail
cd "$(dirname "$0")/.."

seconds() {
    case "$1" in
    *[!0-9smh]* | '') echo "simulate: \"$1\" is not a duration such as 30s, 5m or 2h" >&2; exit 2 ;;
    *h) echo $((${1%h} * 3600)) ;;
    *m) echo $((${1%m} * 60)) ;;
    *) echo "${1%s}" ;;
    esac
}

duration="$(seconds "${DURATION:-5m}")"
limit=(--seconds "$duration")
seed="${SEED:-$(date +%s)000}"
target="${CARGO_TARGET_DIR:-target}"
# For the few seeds of --fixed and --bugs, an optimized build would take longer than it saves.
case "$*" in
--fixed)
    cargo build --locked --quiet --workspace --bin sim
    "$target/debug/sim" search chaos power services zones --count 4 --twice
    count="$(find tests/sim/scenarios -name '*.toml' | wc -l)"
    exec "$target/debug/sim" search --seed 100 --count "$count"
    ;;
--bugs)
    cargo build --locked --quiet --workspace --bin sim
    exec "$target/debug/sim" bugs
    ;;
"--count "*) limit=("$@") ;;
?*) echo "usage: simulate.sh [--count N | --fixed | --bugs]" >&2; exit 2 ;;
esac
cargo build --profile sim --locked --quiet -p vaultdb-sim
exec "$target/sim/sim" search --seed "$seed" "${limit[@]}"
