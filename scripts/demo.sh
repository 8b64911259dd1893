#!/usr/bin/env bash
# Injects nine kinds of faults into five nodes under load, then restores them from their backup. See --help and docs/start/demo.md.
#
# The nodes run as containers if Docker can run the binary, else as processes. VAULTDB_BINARY replaces the development build.
set -euo pipefail
cd "$(dirname "$0")/.."

BINARY="${VAULTDB_BINARY:-${CARGO_TARGET_DIR:-target}/debug/vaultdb}"
# A node rejects unknown VAULTDB_* variables.
unset VAULTDB_BINARY
export BINARY

[ -x "$BINARY" ] || { echo "demo: $BINARY is missing: run make demo" >&2; exit 1; }

runner=()
case " $* " in
*" --processes "* | *" --help "* | *" -h "*) ;;
*)
    if reason="$(scripts/demo-stack.sh check)"; then
        runner=(--compose)
    else
        case " $* " in *" --compose "*) echo "demo: $reason" >&2; exit 1 ;; esac
        echo "demo: running as processes: $reason" | fold -s -w 79 >&2
    fi
    ;;
esac

# Python stops the nodes, also when it is interrupted.
export PYTHONPATH=scripts/lib
exec python3 -B scripts/demo/demo.py --binary "$BINARY" "${runner[@]}" "$@"
