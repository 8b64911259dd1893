#!/usr/bin/env bash
# Builds a program on each packaged client, outside the checkout, and lets it store a key: deploy/tests/clients.sh BINARY DIRECTORY
# DIRECTORY has the files of scripts/package-clients.sh.
set -euo pipefail

binary="$(realpath "$1")"
packages="$(realpath "$2")"
root="$(realpath "$(dirname "$0")/../..")"
version="$("$binary" --version | cut -d ' ' -f 2)"
START_SECONDS_MAX=60

pass() { printf 'ok    %s\n' "$*"; }
die() { printf 'clients-test: %s\n' "$*" >&2; exit 1; }
trap 'die "line $LINENO failed: $BASH_COMMAND"' ERR

work="$(mktemp -d "${TMPDIR:-/tmp}/vaultdb-clients-test.XXXXXX")"
cd "$work"
# A node would take the variables of the tests for its settings.
env -i TMPDIR="$work" "$binary" dev >node.log 2>&1 &
node=$!
trap 'kill "$node"; wait "$node" || true; rm -rf "$work"' EXIT

# check_package LICENSE README: a registry shows the README without the repository, so it may have no relative link.
check_package() {
    cmp "$1" "$root/LICENSE"
    [ -s "$2" ]
    if grep -P '\]\((?!https://|#)' "$2"; then die "$2 links to a file"; fi
}

for _ in $(seq "$START_SECONDS_MAX"); do
    endpoint="$(sed -n 's|^ready: http://||p' node.log)"
    [ -z "$endpoint" ] || break
    sleep 1
done
[ -n "$endpoint" ] || die "the node is not ready: $(cat node.log)"

python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check --no-index "$packages"/vaultdb_client-"$version"-*.whl
metadata="$(echo python/lib/*/site-packages/vaultdb_client-*.dist-info)"
check_package "$metadata/licenses/LICENSE" "$metadata/METADATA"
python/bin/python -I -c 'import sys, vaultdb; vaultdb.Client(sys.argv[1]).put("visits", "41")' "$endpoint"
[ "$("$binary" get visits --endpoints "$endpoint")" = 41 ]
pass "a program on the wheel stores a key"

cargo new --quiet --vcs none counter
cd counter
tar -xzf "$packages/vaultdb-client-$version.crate"
tar -xzf "$packages/vaultdb-kv-$version.crate"
check_package "vaultdb-client-$version/LICENSE" "vaultdb-client-$version/README.md"
cmp "vaultdb-kv-$version/LICENSE" "$root/LICENSE"
# The program and its dependencies are those of the README.
sed -i '/^\[dependencies\]/d' Cargo.toml
awk '/^```/ { inside = /^```toml/; next } inside' "vaultdb-client-$version/README.md" >>Cargo.toml
cargo add --quiet tokio --features macros,rt
cp "vaultdb-client-$version/examples/counter.rs" src/main.rs
CARGO_PROFILE_DEV_DEBUG=false cargo run --quiet --target-dir target "$endpoint" >/dev/null
[ "$("$binary" get visits --endpoints "$endpoint")" = 42 ]
pass "a program on the crate stores a key"
