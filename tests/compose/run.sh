#!/usr/bin/env bash
# Usage: tests/compose/run.sh [--full]
# Tests both Compose files with the development build or VAULTDB_BINARY: start, confinement, restart, node0's lost volume and TLS.
# --full also removes the other volumes, runs every example of docs/operate/compose.md, and upgrades from the file of release 0.5.0.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/lib/skip.sh
. scripts/compose-lib.sh

WAIT_SECONDS_MAX=120
EXAMPLE_SECONDS_MAX=600
REQUEST_SECONDS_MAX=5
BINARY="${VAULTDB_BINARY:-${CARGO_TARGET_DIR:-target}/debug/vaultdb}"
PROJECT="vaultdb-test-$$"
export COMPOSE_IMAGE="vaultdb:test-$$"

die() { FAILURE="$*"; echo "compose: $FAILURE" >&2; exit 1; }
step() { echo "compose: $*"; }
quietly() { "$@" >"$COMPOSE_WORK/output" 2>&1 || die "$* failed: $(tail -n 30 "$COMPOSE_WORK/output")"; }
request() { curl --silent --max-time "$REQUEST_SECONDS_MAX" "$@"; }
put() { request --fail --output /dev/null -XPUT "localhost:$PORT_PREFIX$1/v1/kv/$2" -d "$2"; }

wait_until() {
    local deadline=$((SECONDS + WAIT_SECONDS_MAX))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || die "not within $WAIT_SECONDS_MAX s: $*"
        sleep 0.2
    done
}

# containers_have TEMPLATE VALUE: succeeds if `docker inspect` prints this value for all containers.
containers_have() {
    [ "$(docker ps -aq --filter "label=com.docker.compose.project=$PROJECT" | xargs docker inspect -f "$1" | sort -u)" = "$2" ]
}

check_containers() {
    wait_until containers_have '{{.State.Health.Status}}' healthy
    containers_have '{{.HostConfig.ReadonlyRootfs}} {{.Config.User}} {{.HostConfig.CapDrop}}' "true 10001:10001 [ALL]" ||
        die "a container has a writable root, another user or capabilities"
}

# Runs the commands of one section of the page, with the names and ports of this test.
run_example() {
    local commands
    commands="$(sed -n "/^## $1\$/,/^## /p" docs/operate/compose.md | awk '/^```/ { inside = !inside; next } inside' |
        sed "s|docker compose|${COMPOSE[*]}|; s|vaultdb_node|${PROJECT}_node|g; s|:1100\\$|:$PORT_PREFIX$|; s|~/|$COMPOSE_WORK/|g")"
    [ -n "$commands" ] || die "docs/operate/compose.md has no commands under \"$1\""
    step "docs/operate/compose.md: $1"
    COMPOSE_PROJECT_NAME="$PROJECT" COMPOSE_FILE="$STACK:$COMPOSE_WORK/override.yml" \
        quietly timeout --foreground "$EXAMPLE_SECONDS_MAX" bash -ec "$commands" </dev/null
}

write_new_key() { if put "$1" "test/$2"; then echo "test/$2 = test/$2" >>"$ACKNOWLEDGED"; else return 1; fi; }

# Runs a command while a client writes to all nodes in turn, until they have healed. Then checks every write so far.
under_writes() {
    local count node
    for ((count = 0; ; count++)); do
        kill -0 $$ || exit
        write_new_key $((count % 5)) "$BASHPID-$count" || true
        sleep 0.05
    done &
    WRITER=$!
    "$@"
    for node in {0..4}; do
        wait_until is_one_of_five_voters "$node"
        wait_until write_new_key "$node" "$WRITER-node$node"
    done
    kill "$WRITER"
    wait "$WRITER" || true
    WRITER=""
    for node in {0..4}; do wait_until has_every_write "$node"; done
    step "  all five nodes have the $(wc -l <"$ACKNOWLEDGED") acknowledged writes"
}

is_one_of_five_voters() {
    local status
    status="$(request "localhost:$PORT_PREFIX$1/status")" || return 1
    grep -Eq '"state": *"(leader|follower)"' <<<"$status" && [ "$(grep -o '"role": *"voter"' <<<"$status" | wc -l)" -eq 5 ]
}

# A stale read comes from the node's own store.
has_every_write() {
    local stored
    stored="$(env -i "$BINARY" get --prefix test/ --consistency stale --endpoints "localhost:$PORT_PREFIX$1")" || return 1
    [ -z "$(comm -23 <(sort -u "$ACKNOWLEDGED") <(sort <<<"$stored"))" ]
}

lose_volumes() {
    step "lost volumes: $*"
    quietly compose kill "$@"
    quietly compose rm --force "$@"
    quietly docker volume rm "${@/#/${PROJECT}_}"
    quietly compose up -d --no-deps "$@"
}

lose_volume_while_another_is_down() {
    step "node0 is down"
    quietly compose kill node0
    lose_volumes node1
    wait_until is_one_of_five_voters 1
    quietly compose start node0
}

restart_all() {
    step "Docker restarts a node that exits, and all five stop and start"
    local container
    container="$(compose ps -q node2)"
    # The restart policy does not apply to `docker kill`. The shell may die with the container.
    docker exec "$container" sh -c 'kill -TERM 1' || true
    wait_until was_restarted "$container"
    wait_until is_one_of_five_voters 2
    quietly compose stop
    containers_have '{{.State.Status}} {{.State.ExitCode}}' "exited 0" || die "a node did not stop cleanly"
    quietly compose start
}
was_restarted() { [ "$(docker inspect -f '{{.RestartCount}}' "$1")" -gt 0 ]; }
waits_to_join() { [[ "$(compose logs "$1")" == *"waiting to join"* ]]; }

test_more_losses() {
    for name in node{0..4}; do under_writes lose_volumes "$name"; done
    under_writes lose_volumes node0 node3
    under_writes lose_volume_while_another_is_down

    lose_volumes node0 node1 node2
    wait_until waits_to_join node0
    if put 0 minority || put 4 minority; then die "a write was acknowledged without a majority"; fi
    under_writes run_example "Recover from three or more lost volumes"

    run_example "Use the command line"
    run_example "Back up"
    wait_until put 0 after-backup
    run_example "Restore"
    under_writes true
    wait_until answers 404 "localhost:${PORT_PREFIX}0/v1/kv/after-backup"
}
answers() { [ "$(request --output /dev/null --write-out '%{http_code}' "${@:2}")" = "$1" ]; }

test_tls() {
    step "docker-compose.secure.yml takes writes over TLS, only with a token, also after a lost volume"
    local token key=(--cacert "$COMPOSE_WORK/ca.pem" "https://localhost:${PORT_PREFIX}0/v1/kv/color")
    export CLUSTER_SECRET_FILE="$COMPOSE_WORK/cluster-secret"
    head -c 32 /dev/urandom | base64 >"$CLUSTER_SECRET_FILE"
    # The directory is private. Without root, this lets the containers read the file.
    chmod 444 "$CLUSTER_SECRET_FILE"
    quietly compose up -d
    check_containers
    compose exec -T node0 cat /data/ca.pem </dev/null >"$COMPOSE_WORK/ca.pem"
    token="$(compose exec -T node1 vaultdb token admin /data </dev/null)"
    wait_until answers 200 "${key[@]}" -XPUT -d blue --oauth2-bearer "$token"
    lose_volumes node0
    wait_until answers 200 "${key[@]}" --oauth2-bearer "$token"
    answers 401 "${key[@]}" -XPUT -d red || die "a write without a token was not refused"
}

# In that file, node0 founded the cluster and the others joined it.
test_old_volumes() {
    step "volumes made with the file of release 0.5.0"
    git show "$(awk '$1 == "0.5.0" { print $2 }' scripts/releases.txt)^{commit}:docker-compose.yml" >"$COMPOSE_WORK/old.yml" ||
        skip "the history lacks release 0.5.0, so its volumes were not tested"
    STACK="$COMPOSE_WORK/old.yml" under_writes quietly compose up -d
    under_writes run_example "Upgrade"
    containers_have '{{range .Args}}{{if eq . "-join"}}old{{end}}{{end}}' "" || die "the upgrade left a node out"
    under_writes lose_volumes node0 node1
}

start_over_with() {
    quietly compose down --volumes
    : >"$ACKNOWLEDGED"
    STACK="$1"
}

clean_up() {
    local code=$? command="$BASH_COMMAND"
    [ -z "${WRITER:-}" ] || kill "$WRITER" || true
    if [ "$code" -ne 0 ]; then
        compose logs --tail=30 >&2 || true
        # The report of a tier repeats only the last lines, so the cause comes last.
        echo "compose: ${FAILURE:-$command failed}" >&2
    fi
    remove_project
    rm -rf "$COMPOSE_WORK"
}

# The HTTP port of a node is the prefix followed by the node's number.
free_port_prefix() {
    local prefix node
    for prefix in {2100..2199}; do
        for node in {0..4}; do
            if (: <>"/dev/tcp/127.0.0.1/$prefix$node") 2>/dev/null; then continue 2; fi
        done
        echo "$prefix"
        return
    done
    die "no five free ports"
}

[[ "$*" =~ ^(--full)?$ ]] || die "usage: $0 [--full]"
[ -x "$BINARY" ] || die "$BINARY is missing: run cargo build"
command -v curl >/dev/null || skip "curl is not installed"
find_engine >/dev/null || skip "$(find_engine)"
reason="$(runs_in_base "$BINARY")" || case $? in 1) skip "$reason" ;; *) die "$reason" ;; esac
PORT_PREFIX="$(free_port_prefix)"
for node in {0..4}; do export "HTTP_PORT_$node=$PORT_PREFIX$node"; done
COMPOSE_WORK="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-compose.XXXXXX")"
ACKNOWLEDGED="$COMPOSE_WORK/acknowledged"
trap clean_up EXIT
trap 'exit 130' INT TERM
write_context "$BINARY"

under_writes run_example "Start"
check_containers
under_writes restart_all
under_writes run_example "Replace a lost volume"
if [ "$*" = --full ]; then test_more_losses; fi
start_over_with docker-compose.secure.yml
test_tls
if [ "$*" = --full ]; then
    start_over_with docker-compose.yml
    test_old_volumes
fi
step "passed"
