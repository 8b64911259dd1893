# Shared by the scripts that build images or run docker-compose.yml. Source it from bash in the project's directory.
#
# For compose, they set PROJECT (the compose project's name), COMPOSE_IMAGE (exported) and COMPOSE_WORK (a directory for generated files).
# The finished binary is copied into an image of the Dockerfile's runtime stage, which needs no registry and no second compilation.

BASE_IMAGE="debian:bookworm-slim"
# Any free ports, because this machine may run etcd.
export ETCD_PORT_{0..4}=0

# find_engine: sets COMPOSE, or prints why Docker is not usable and fails.
find_engine() {
    command -v docker >/dev/null 2>&1 || { echo "docker is not installed"; return 1; }
    docker info >/dev/null 2>&1 || { echo "the docker engine does not respond"; return 1; }
    if docker compose version >/dev/null 2>&1; then
        COMPOSE=(docker compose)
    elif command -v docker-compose >/dev/null 2>&1; then
        COMPOSE=(docker-compose)
    else
        echo "neither docker compose nor docker-compose is installed"
        return 1
    fi
}

# runs_in_base BINARY: if the binary cannot start in the runtime image, prints the reason and returns 1 for a missing image or
# a newer C library, else 2.
runs_in_base() {
    local output
    scripts/runtime-base.sh || { echo "$BASE_IMAGE is missing and could not be created"; return 1; }
    if ! output="$(docker run --rm --network none -v "$(realpath "$1"):/vaultdb:ro" --entrypoint /vaultdb \
        "$BASE_IMAGE" --version 2>&1)"; then
        case "$output" in
        *GLIBC*) echo "the binary built here needs a newer C library than $BASE_IMAGE has"; return 1 ;;
        *) echo "the binary does not start in $BASE_IMAGE: $output"; return 2 ;;
        esac
    fi
}

# write_context BINARY: creates a build context with the finished binary. Only the compile stage differs from a normal build.
write_context() {
    mkdir -p "$COMPOSE_WORK/context"
    cp Dockerfile "$COMPOSE_WORK/context/"
    cp "$1" "$COMPOSE_WORK/context/vaultdb"
    cat >"$COMPOSE_WORK/override.yml" <<YAML
services:
  node0:
    build:
      context: $COMPOSE_WORK/context
      args:
        BUILD_IMAGE: $BASE_IMAGE
        PREBUILT: vaultdb
YAML
    untagged_images >"$COMPOSE_WORK/untagged-before"
}

STACK=docker-compose.yml
compose() {
    "${COMPOSE[@]}" -p "$PROJECT" --project-directory . -f "$STACK" -f "$COMPOSE_WORK/override.yml" "${COMPOSE_MORE[@]}" "$@"
}
# Further compose files, as `-f FILE`.
COMPOSE_MORE=()

# Docker's old builder leaves the build stage behind as an untagged image.
untagged_images() { docker images -q --no-trunc --filter dangling=true | sort; }

# Removes containers, volumes, network and images of this project only.
remove_project() {
    compose down -v --remove-orphans -t 1 >/dev/null 2>&1 || true
    remove_image "$COMPOSE_IMAGE" "$COMPOSE_WORK/untagged-before"
}

# remove_image IMAGE FILE: also removes its build stage. FILE has the output of untagged_images from before the build.
remove_image() {
    local image
    docker image rm "$1" >/dev/null 2>&1 || true
    for image in $(untagged_images | comm -13 "$2" -); do
        if [ "$(docker image inspect -f '{{.Config.WorkingDir}}' "$image" 2>/dev/null)" = /src ]; then
            docker image rm "$image" >/dev/null 2>&1 || true
        fi
    done
}
