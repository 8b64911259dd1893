#!/usr/bin/env bash
# Simulates clusters with new seeds for DURATION (default 5m), from SEED on. See docs/internals/testing.md.
# With --ci: four fixed seeds twice, planted bugs, and a new seed for each scenario.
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
seed="${SEED:-$(date +%s)000}"
target="${CARGO_TARGET_DIR:-target}"
if [ "${1:-}" = --ci ]; then
    # For so few seeds, an optimized build would take longer than it saves.
    cargo build --locked --quiet --bin sim
    "$target/debug/sim" search chaos power services zones --count 4 --twice
    "$target/debug/sim" bugs
    exec "$target/debug/sim" search --seed "$seed" --count "$(find sim/scenarios -name '*.toml' | wc -l)"
fi
cargo build --profile sim --locked --quiet -p vaultdb-sim
exec "$target/sim/sim" search --seed "$seed" --seconds "$duration"
