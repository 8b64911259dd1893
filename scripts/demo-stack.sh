#!/usr/bin/env bash
# The containers of the demo: docker-compose.yml with config/compose-faults.yml and config/compose-archive.yml. Called by demo.sh
# and demo/containers.py.
#
#   demo-stack.sh check            fails with the reason if containers cannot run $BINARY
#   demo-stack.sh up               builds and starts five nodes, prints their container ids in order
#   demo-stack.sh restore FLAG...  restores the archive into the empty volume of node0
#   demo-stack.sh down             removes everything
#
# All but `check` need PROJECT, COMPOSE_IMAGE, COMPOSE_WORK and HTTP_PORT_0 to HTTP_PORT_4.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/compose-lib.sh

find_engine
COMPOSE_MORE=(-f config/compose-faults.yml -f config/compose-archive.yml)
case "${1:-}" in
check) runs_in_base "$BINARY" ;;
up)
    write_context "$BINARY"
    compose up -d >&2
    for i in 0 1 2 3 4; do
        docker ps -aq --no-trunc --filter "label=com.docker.compose.project=$PROJECT" \
            --filter "label=com.docker.compose.service=node$i"
    done
    ;;
restore) compose run --rm --no-deps -T node0 restore /archive "${@:2}" ;;
down) remove_project ;;
*) echo "usage: demo-stack.sh check|up|restore|down" >&2; exit 2 ;;
esac
