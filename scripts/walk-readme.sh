#!/usr/bin/env bash
# Does what a new user does: runs `make dev`, then the README's examples, and stops the nodes. Fails if an example prints anything else
# than the README shows. Unlike the cluster tests, this is also meant for macOS, with bash 3.2 and BSD tools.
set -euo pipefail
cd "$(dirname "$0")/.."

# This includes the first build.
START_SECONDS_MAX=3600
STOP_SECONDS_MAX=30
REQUEST_SECONDS_MAX=30

die() { printf 'walk-readme: %s\n' "$*" >&2; exit 1; }
curl() { command curl --disable --noproxy '*' --max-time "$REQUEST_SECONDS_MAX" "$@"; }
is_running() { kill -0 "$dev" 2>/dev/null; }

start() {
    # With job control, make gets a process group of its own, as in a terminal.
    set -m
    TMPDIR="$work" make dev </dev/null >"$work/output" &
    dev=$!
    set +m
    until grep -qs '^ready: http://localhost:' "$work/output"; do
        is_running || die "make dev has exited: $(cat "$work/output")"
        [ "$SECONDS" -lt "$START_SECONDS_MAX" ] || die "make dev is not ready after $START_SECONDS_MAX s"
        sleep 0.2
    done
    cat "$work/output"
}

stop() {
    local deadline=$((SECONDS + STOP_SECONDS_MAX))
    kill -TERM -- "-$dev" 2>/dev/null || true
    while is_running; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            kill -KILL -- "-$dev"
            die "make dev has not stopped within $STOP_SECONDS_MAX s"
        fi
        sleep 0.2
    done
}

clean_up() {
    local code=$?
    [ "$code" -eq 0 ] || tail -n 20 "$work"/vaultdb-dev-*/*.log 2>/dev/null || true
    [ -z "$dev" ] || stop
    rm -rf "$work"
}

# If the README's ports are in use, the nodes have others. The examples must not write to whatever listens there.
examples() {
    local ports
    ports="$(awk '$1 ~ /^node[0-9]$/ && $3 == "pid" { print "s/localhost:1100" substr($1, 5) "/" $2 "/g" }' "$work/output")"
    [ "$(grep -c . <<<"$ports")" -eq 5 ] || die "make dev has not listed five nodes"
    awk '/^<!-- walk -->$/ { getline; inside = 1; next } /^```/ { inside = 0 } inside && NF' README.md | sed "$ports"
}

# fits EXPECTED PRINTED: "…" matches any text.
fits() {
    local pattern
    pattern="$(sed -e 's/[][\\*?(]/\\&/g' -e 's/…/*/g' <<<"$1")"
    # shellcheck disable=SC2053 # It is a pattern.
    [[ "$2" == $pattern ]]
}

walk() {
    local line printed="" checked=0
    examples >"$work/examples"
    while IFS= read -r line; do
        case "$line" in
        "# => "*)
            fits "${line:5}" "$printed" || die "the README shows ${line:5}"
            checked=$((checked + 1))
            ;;
        *)
            echo "\$ $line"
            printed="$(eval "$line" </dev/null)" || die "the command has failed: $printed"
            echo "$printed"
            ;;
        esac
    done <"$work/examples"
    [ "$checked" -gt 0 ] || die "the README has no examples"
    echo "walk-readme: $checked examples print what the README shows"
}

dev=""
work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-readme.XXXXXX")"
trap clean_up EXIT
trap 'exit 130' INT TERM HUP
start
walk
