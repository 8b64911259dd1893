#!/usr/bin/env bash
# Runs a command in a new network namespace, from which no other host can be reached: scripts/own-network.sh COMMAND...
# Its loopback interface also has the address 192.0.2.1 (RFC 5737), because an API server does not advertise 127.0.0.1.
set -euo pipefail

namespaces=(--net)
if [ "$(id -u)" -ne 0 ]; then namespaces+=(--map-root-user); fi
PATH="$PATH:/usr/sbin:/sbin" exec unshare "${namespaces[@]}" \
    sh -c 'ip link set lo up && ip address add 192.0.2.1/32 dev lo && exec "$@"' sh "$@"
