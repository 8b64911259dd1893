#!/usr/bin/env bash
# Records a run of the demo as the animation docs/images/demo.svg. A run that fails leaves the file unchanged.
# Arguments are passed to the demo.
set -euo pipefail
cd "$(dirname "$0")/.."

# How long the result stays before the animation repeats.
LAST_FRAME_MS=15000

tools="$(scripts/python-tool.sh termtosvg-ng==1.4.1)"
work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-recording.XXXXXX")"
trap 'rm -rf "$work"' EXIT

# The recorder ignores the exit code of its command, and stops at the end of its input: a pipe that stays open has none.
mkfifo "$work/input"
env -u NO_COLOR -u RUST_BACKTRACE TERM=xterm PASSED="$work/passed" "$tools/termtosvg" "$work/demo.svg" \
    --screen-geometry 80x25 --template window_frame --min-frame-duration 200 --loop-delay "$LAST_FRAME_MS" \
    --command "sh -c 'scripts/demo.sh --fast --processes $* && touch \"\$PASSED\"'" <>"$work/input"
[ -e "$work/passed" ] || { echo "demo-svg: the demo failed; see target/demo.log" >&2; exit 1; }
cp "$work/demo.svg" docs/images/demo.svg
