#!/usr/bin/env bash
# Runs a benchmark on this machine: scripts/bench.sh NAME [ARGS...]. Most take --help. docs/internals/benchmarks.md has their durations.
#
#   summary     one table of writes, reads and formation, compared with etcd and the limits of the machine
#   cost        instructions, allocations and system calls of each operation, compared with their budgets
#   writes      writes per second on five nodes; flags are those of `vaultdb bench`, and --nodes N
#   reads       reads at each consistency level, compared with etcd and a bare actix-web server
#   compare     writes compared with etcd
#   scale       three members under the steady load of a large Kubernetes cluster, compared with etcd
#   crowd       a quiet client beside one that runs wild, compared with etcd
#   network     writes and reads with a delay between the nodes or a slow disk, compared with etcd
#   kubernetes  Pods, the loss of the leader and idle time under a real API server, compared with etcd
#   large       counts, diffs, joins and deletes with up to 2,000,000 keys, compared with etcd
#   cached      random reads among 2,000,000 keys, compared with 200,000
#   huge        20 GB on three nodes with 1 GiB of memory each; needs Docker
#   search      searches, folders and a move with up to 1,000,000 keys
#   plan        the plan of an import with ten changes among up to 1,000,000 keys
#   recovery    time to form a cluster, fail over, restart and join, compared with etcd
#   spread      reads over five nodes that each have a tenth of a processor
#   watchers    10,000 watchers of one key, and writes while 1,000 watchers resume
#   against     this tree compared with another commit: against COMMIT [--rounds N] [--seconds S]
#   tls         a secure cluster compared with a plain one
#   python      the processor time of a read in the Python clients, compared with http.client
#   follow      the first copy from etcd compared with make-mirror, the promotion, and the lag of a standby
#   backup      the time to save and restore a whole store, compared with etcd and a copy of the files
#   archive     the continuous backup: its cost, the seconds lost with all nodes, and a restore compared with etcd
set -euo pipefail
cd "$(dirname "$0")/.."

list() { sed -n 's/^#   /  /p' scripts/bench.sh; }

name="${1:-}"
case "$name" in "" | -h | --help) list; exit ;; esac
if ! grep -q "^#   $name  " scripts/bench.sh; then
    { echo "bench: there is no benchmark \"$name\"; there are:"; list; } >&2
    exit 2
fi
shift

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
paths=(--vaultdb "$target/release/vaultdb" --data "$target/bench/$name")
python=(python3)

say() { printf 'bench: %s\n' "$*" >&2; }
build() { cargo build --release --locked --quiet "$@"; }

build_etcd_load() {
    # Not --locked: the driver has a lock file of its own, which follows the dependencies of vaultdb-bench and vaultdb-kv.
    cargo build --release --quiet --manifest-path bench/etcd/Cargo.toml --target-dir "$target/bench/etcd-load"
    paths+=(--etcd-load "$target/bench/etcd-load/release/etcd-load")
}

# Builds the load generator for etcd and installs etcd.
prepare_etcd() {
    build_etcd_load
    local etcd
    etcd="$(scripts/etcd-release.sh --bench)/etcd"
    paths+=(--etcd "$etcd")
}

# Builds another commit in a target directory of its own, so that the next comparison compiles little.
build_commit() {
    local commit tree="$target/bench/against/tree"
    commit="$(git rev-parse --verify --quiet "${1:-}^{commit}")" ||
        { say "usage: against COMMIT [--rounds N] [--seconds S]"; exit 2; }
    rm -rf "$tree"
    mkdir -p "$tree"
    git archive "$commit" | tar -x -C "$tree"
    (cd "$tree" && CARGO_TARGET_DIR="$target/bench/against/target" build --bin vaultdb)
    paths+=(--other "$target/bench/against/target/release/vaultdb")
}

case "$name" in
cost)
    scripts/install-deps.sh --cost >&2
    [[ " $*" == *" --vaultdb"* ]] || cargo build --profile sim --locked --quiet -p vaultdb-sim
    PYTHONPATH=scripts/lib exec python3 -B bench/suites/cost.py --sim "$target/sim/sim" --data "$target/bench/cost" "$@"
    ;;
archive | backup | compare | crowd | huge | large | network | reads | recovery | scale | summary) scripts/install-deps.sh --compare >&2 ;;
kubernetes) scripts/install-deps.sh --kubernetes >&2 ;;
*) scripts/install-deps.sh --python >&2 ;;
esac

say "building"
case "$name" in
archive | backup | compare | crowd | large | network | recovery | scale) prepare_etcd ;;
huge) build_etcd_load ;;
follow)
    etcd="$(scripts/etcd-release.sh --bench)/etcd"
    paths+=(--etcd "$etcd")
    ;;
kubernetes)
    etcd="$(scripts/etcd-release.sh --bench)/etcd"
    programs="$(scripts/kubernetes-release.sh)"
    paths+=(--etcd "$etcd" --programs "$programs")
    python=(scripts/own-network.sh python3)
    ;;
reads | summary)
    prepare_etcd
    build -p vaultdb-bench --examples
    paths+=(--hello "$target/release/examples/hello")
    if [ "$name" = summary ]; then paths+=(--epoll "$target/release/examples/epoll"); fi
    ;;
against)
    build_commit "$@"
    shift
    ;;
esac
build --bin vaultdb
case "$name" in
summary | writes | reads | compare) suite=(bench/suites/throughput.py --rows "$name") ;;
python) suite=(bench/suites/python_client.py) ;;
*) suite=("bench/suites/$name.py") ;;
esac
# Python stops the nodes that it started, also when it is interrupted.
PYTHONPATH=scripts/lib:clients/python exec "${python[@]}" -B "${suite[@]}" "${paths[@]}" "$@"
