#!/usr/bin/env bash
# Tests docker-compose.yml and the Dockerfile's runtime stage with the release binary (or VAULTDB_BINARY). Five containers form a
# cluster. One is killed, one exits, one loses its network, then all are stopped and started. In the end every acknowledged write
# must be on every node. Then the demo runs in five other containers, and docker-compose.secure.yml in three.
#
# Exits with 0 and a line that begins with "compose-test: skipped" if Docker is not usable.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/compose-lib.sh

START_SECONDS=90
CATCH_UP_SECONDS=60
WRITES_PER_RUN=20
POLL_SECONDS=0.2
# Longer than the timeout of a request itself.
CURL_SECONDS_MAX=15
REQUEST_TIMEOUT=10s
PROJECT="vaultdb-test-$$"
export COMPOSE_IMAGE="vaultdb:test-$$"

skip() { printf 'compose-test: skipped: %s\n' "$*"; exit 0; }
die() { printf 'compose-test: %s\n' "$*" >&2; exit 1; }

command -v curl >/dev/null 2>&1 || skip "curl is not installed"
reason="$(find_engine)" || skip "$reason"
find_engine

BINARY="${VAULTDB_BINARY:-}"
if [ -z "$BINARY" ]; then
    cargo build --release --locked --bin vaultdb || die "the release build failed"
    BINARY="${CARGO_TARGET_DIR:-target}/release/vaultdb"
fi
[ -x "$BINARY" ] || die "$BINARY is missing"

# A binary that was linked on a newer system cannot start in the runtime image.
code=0
reason="$(runs_in_base "$BINARY")" || code=$?
case "$code" in 0) ;; 1) skip "$reason" ;; *) die "$reason" ;; esac

port_is_free() { ! (exec 3<>"/dev/tcp/localhost/$1") 2>/dev/null; }

# The default ports, or others if they are in use.
PORTS=()
for base in 11000 21000 31000 41000; do
    PORTS=()
    for i in 0 1 2 3 4; do
        if port_is_free "$((base + i))"; then PORTS+=("$((base + i))"); fi
    done
    [ "${#PORTS[@]}" -eq 5 ] && break
done
[ "${#PORTS[@]}" -eq 5 ] || die "no five free ports"
for i in 0 1 2 3 4; do export "HTTP_PORT_$i=${PORTS[i]}"; done

COMPOSE_WORK="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-compose.XXXXXX")"
write_context "$BINARY"

PASSED=0
FAILED=0
pass() { PASSED=$((PASSED + 1)); printf 'ok    %s\n' "$*"; }
fail() { FAILED=$((FAILED + 1)); printf 'FAIL  %s\n' "$*"; }
# check TEXT COMMAND...
check() {
    local text="$1"
    shift
    if "$@"; then pass "$text"; else fail "$text"; fi
}

cleanup() {
    if [ "$FAILED" -gt 0 ] || [ "$PASSED" -eq 0 ]; then compose logs --tail=40 2>&1 | tail -n 200 >&2 || true; fi
    remove_project
    rm -rf "$COMPOSE_WORK"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# Prints the summary. The exit code is 1 if anything failed.
finish() {
    printf 'compose-test: %s passed, %s failed\n' "$PASSED" "$FAILED"
    [ "$FAILED" -eq 0 ]
    exit
}

# wait_until SECONDS COMMAND...: succeeds as soon as the command does.
wait_until() {
    local deadline=$((SECONDS + $1))
    shift
    until "$@"; do
        if [ "$SECONDS" -ge "$deadline" ]; then return 1; fi
        sleep "$POLL_SECONDS"
    done
}

status_of() { curl -s -m 2 "http://localhost:$1/status"; }

# leader_seen_by PORT: empty during an election.
leader_seen_by() { status_of "$1" | sed -n 's/.*"leader": *"\([^"]*\)".*/\1/p'; }
has_leader() { [ -n "$(leader_seen_by "$1")" ]; }

# all_see_voters COUNT
all_see_voters() {
    local port
    for port in "${PORTS[@]}"; do
        [ "$(status_of "$port" | grep -o '"role": *"voter"' | wc -l)" -eq "$1" ] || return 1
    done
}

# put PORT KEY VALUE: succeeds if the write is acknowledged.
put() {
    local code
    code="$(curl -s -o /dev/null -w '%{http_code}' -m "$CURL_SECONDS_MAX" \
        -XPOST "http://localhost:$1/key?timeout=$REQUEST_TIMEOUT" -d "{\"$2\":\"$3\"}")" || return 1
    [ "$code" = 200 ]
}

# reads PORT KEY VALUE [QUERY]: succeeds if the node returns that value.
reads() {
    local answer
    answer="$(curl -s -m "$CURL_SECONDS_MAX" \
        "http://localhost:$1/key/$2?timeout=$REQUEST_TIMEOUT${4:+&$4}")" || return 1
    [ "$answer" = "{\"$2\":\"$3\"}" ]
}

ACKNOWLEDGED=()
# write_run PORT PREFIX: sends several writes. Each is repeated until it is acknowledged.
write_run() {
    local i
    for ((i = 0; i < WRITES_PER_RUN; i++)); do
        wait_until "$CATCH_UP_SECONDS" put "$1" "$2-$i" "value-$2-$i" || return 1
        ACKNOWLEDGED+=("$2-$i")
    done
}

# every_write_is_on PORT [QUERY]
every_write_is_on() {
    local key
    for key in "${ACKNOWLEDGED[@]}"; do
        reads "$1" "$key" "value-$key" "${2:-}" || return 1
    done
}

every_write_is_everywhere() {
    local port
    for port in "${PORTS[@]}"; do every_write_is_on "$port" || return 1; done
}

catches_up() { wait_until "$CATCH_UP_SECONDS" every_write_is_on "$1" consistency=stale; }

inspect() { docker inspect -f "$1" "$2"; }
is_healthy() { [ "$(inspect '{{.State.Health.Status}}' "$1")" = healthy ]; }
all_healthy() { local id; for id in "${IDS[@]}"; do is_healthy "$id" || return 1; done; }
was_restarted() {
    local count running
    read -r count running < <(inspect '{{.RestartCount}} {{.State.Running}}' "$1")
    [ "$count" -ge 1 ] && [ "$running" = true ]
}
has_new_leader() { local seen; seen="$(leader_seen_by "$1")"; [ -n "$seen" ] && [ "$seen" != "$2" ]; }
leader_index() { local seen; seen="$(leader_seen_by "$1")"; printf '%s' "${seen#node}"; }

write_is_read_everywhere() {
    local port
    put "${PORTS[0]}" user1 batman || return 1
    for port in "${PORTS[@]}"; do reads "$port" user1 batman || return 1; done
}

is_confined() {
    local id
    for id in "${IDS[@]}"; do
        [ "$(inspect '{{.HostConfig.ReadonlyRootfs}} {{.Config.User}} {{.HostConfig.CapDrop}}' "$id")" = \
            "true 10001:10001 [ALL]" ] || return 1
    done
}

all_stopped_cleanly() {
    local id
    for id in "${IDS[@]}"; do
        [ "$(inspect '{{.State.Running}} {{.State.ExitCode}}' "$id")" = "false 0" ] || return 1
    done
}

if compose up -d >"$COMPOSE_WORK/up.log" 2>&1; then
    pass "the image is built and five containers start"
else
    tail -n 30 "$COMPOSE_WORK/up.log" >&2
    fail "the image is built and five containers start"
    finish
fi
IDS=()
for i in 0 1 2 3 4; do IDS+=("$(compose ps -q "node$i")"); done

check "every node sees five voters" wait_until "$START_SECONDS" all_see_voters 5
[ "$FAILED" -eq 0 ] || finish
check "every container passes its health check" wait_until "$START_SECONDS" all_healthy
check "containers run without root, capabilities or a writable root" is_confined
check "a write to node0 is read from all five" write_is_read_everywhere

killed="$(leader_index "${PORTS[0]}")"
other=$(((killed + 1) % 5))
docker kill "${IDS[killed]}" >/dev/null
check "node$killed, the leader, is killed: another node leads" \
    wait_until "$CATCH_UP_SECONDS" has_new_leader "${PORTS[other]}" "node$killed"
check "writes continue with four nodes" write_run "${PORTS[other]}" killed
docker start "${IDS[killed]}" >/dev/null
check "node$killed restarts and catches up" catches_up "${PORTS[killed]}"

exited=$(((killed + 2) % 5))
# The restart policy applies to a process that exits, not to docker kill.
docker exec "${IDS[exited]}" sh -c 'kill -TERM 1'
check "node$exited exits and is restarted by the policy" \
    wait_until "$CATCH_UP_SECONDS" was_restarted "${IDS[exited]}"
check "writes continue meanwhile" write_run "${PORTS[other]}" exited
check "node$exited catches up" catches_up "${PORTS[exited]}"

cut=$(((killed + 3) % 5))
docker network disconnect "${PROJECT}_cluster" "${IDS[cut]}"
check "node$cut loses its network: writes continue" write_run "${PORTS[other]}" cut
docker network connect --alias "node$cut" "${PROJECT}_cluster" "${IDS[cut]}"
check "node$cut reconnects and catches up" catches_up "${PORTS[cut]}"

check "every acknowledged write is on every node" every_write_is_everywhere

compose stop >/dev/null 2>&1
check "all five stop cleanly" all_stopped_cleanly
compose start >/dev/null 2>&1
check "all five start again and elect a leader" wait_until "$START_SECONDS" has_leader "${PORTS[0]}"
check "nothing was lost" wait_until "$CATCH_UP_SECONDS" every_write_is_everywhere

compose stop >/dev/null 2>&1
demo_passes() {
    VAULTDB_BINARY="$BINARY" scripts/demo.sh --fast --compose --rate 50 --log "$COMPOSE_WORK/demo.log" >/dev/null && return
    tail -n 80 "$COMPOSE_WORK/demo.log" >&2
    return 1
}
check "the demo passes in containers" demo_passes

compose down -v -t 1 >/dev/null 2>&1
PROJECT="$PROJECT-secure"
STACK=docker-compose.secure.yml
export CLUSTER_SECRET_FILE="$COMPOSE_WORK/cluster-secret"
head -c 32 /dev/urandom | base64 >"$CLUSTER_SECRET_FILE"
# The directory is private. Without root, this lets the containers read the file.
chmod 444 "$CLUSTER_SECRET_FILE"

secure_starts() {
    local i
    compose up -d >"$COMPOSE_WORK/up.log" 2>&1 || { tail -n 30 "$COMPOSE_WORK/up.log" >&2; return 1; }
    IDS=()
    for i in 0 1 2; do IDS+=("$(compose ps -q "node$i")"); done
    wait_until "$START_SECONDS" all_healthy
}
# secure_put CURL_OPTION...: prints the status of a write over TLS.
secure_put() {
    curl -s -o /dev/null -w '%{http_code}' -m "$CURL_SECONDS_MAX" --cacert "$COMPOSE_WORK/ca.pem" "$@" \
        -XPOST "https://localhost:${PORTS[2]}/key?timeout=$REQUEST_TIMEOUT" -d '{"user1":"batman"}'
}
admin_writes() {
    docker exec "${IDS[0]}" cat /data/ca.pem >"$COMPOSE_WORK/ca.pem"
    [ "$(secure_put -H "Authorization: Bearer $(docker exec "${IDS[1]}" vaultdb token admin /data)")" = 200 ]
}
check "docker-compose.secure.yml starts three nodes that pass their health checks" secure_starts
check "the admin can write over TLS" wait_until "$START_SECONDS" admin_writes
check "without a token, nobody can" [ "$(secure_put)" = 401 ]
finish
