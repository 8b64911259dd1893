#!/usr/bin/env bash
# Simulates clusters with new seeds for DURATION (default 5m), from SEED on. See docs/internals/testing.md.
# With --ci: fixed seeds twice, planted bugs, and 30 new seeds.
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
cargo build --profile sim --locked --quiet -p vaultdb-sim
sim="${CARGO_TARGET_DIR:-target}/sim/sim"
if [ "${1:-}" = --ci ]; then
    "$sim" search --count 60 --twice
    "$sim" bugs
    exec "$sim" search --seed "$seed" --count 30
fi
exec "$sim" search --seed "$seed" --seconds "$duration"
