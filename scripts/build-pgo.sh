#!/usr/bin/env bash
# Builds target/pgo/vaultdb with profile-guided optimization: an instrumented build runs bench/suites/training.py, and the compiler
# then optimizes for the code that ran. Only the crates of the workspace are profiled, which includes the generic code of openraft,
# tokio and actix. So the dependencies are shared with an ordinary release build.
set -euo pipefail
cd "$(dirname "$0")/.."

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
work="$target/pgo"

# It must be from the compiler's version of LLVM.
find_profdata() {
    local version programs
    programs="$(rustc --print target-libdir)/../bin"
    if [ ! -x "$programs/llvm-profdata" ]; then
        version="$(rustc -vV | sed -n 's/^LLVM version: //p')"
        programs="$(scripts/conda-programs.sh llvm llvm-profdata "llvm-tools=$version")" ||
            { echo "build-pgo: llvm-profdata is missing: run rustup component add llvm-tools" >&2; exit 1; }
    fi
    echo "$programs/llvm-profdata"
}

# build [PROFILE]: without a profile, the build is instrumented.
build() (
    export RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/rustc-pgo.sh" PGO_PROFILE="${1:-}" CARGO_BUILD_BUILD_DIR="$target"
    # Cargo does not see the flags of the wrapper. Every crate of the workspace depends on this one, so all are compiled again.
    cargo clean --release --locked --quiet --package vaultdb-kv --target-dir "$work"
    cargo build --release --locked --bin vaultdb --target-dir "$work"
)

scripts/install-deps.sh --compare
profdata="$(find_profdata)"
# The lock file of the load generator follows the workspace, so it is not enforced.
cargo build --release --quiet --manifest-path bench/etcd/Cargo.toml --target-dir "$target/bench/etcd-load"
rm -rf "$work"

build
# With %c, the counters are mapped to their file. A node never runs the exit handler that would write them otherwise.
LLVM_PROFILE_FILE="$work/counts/%p%c.profraw" PYTHONPATH=scripts/lib python3 -B bench/suites/training.py \
    --vaultdb "$work/release/vaultdb" --data "$work/data" --etcd-load "$target/bench/etcd-load/release/etcd-load"
"$profdata" merge --output "$work/vaultdb.profdata" "$work/counts"
rm -r "$work/counts"

build "$work/vaultdb.profdata"
mv "$work/release/vaultdb" "$work/vaultdb"
