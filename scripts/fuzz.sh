#!/usr/bin/env bash
# Fuzzes the recovery of the Raft log, the reader of etcd's files and the filter of HTTP/2 headers:
# scripts/fuzz.sh [SECONDS], by default 300 for each. Findings are stored in tests/fuzz/artifacts. With --build, it only compiles.
set -euo pipefail
cd "$(dirname "$0")/.."
time_max_s="${1:-300}"

if ! cargo fuzz --version >/dev/null 2>&1; then
    cargo install cargo-fuzz --locked
fi
# This allows the unstable compiler flags for coverage on a stable toolchain. The targets are safe Rust, so they need no sanitizer.
export RUSTC_BOOTSTRAP=1
if [ "$*" = --build ]; then exec cargo fuzz build --fuzz-dir tests/fuzz --sanitizer none; fi

# fuzz TARGET INPUT_BYTES_MAX
fuzz() {
    nice -n 10 cargo fuzz run --fuzz-dir tests/fuzz --sanitizer none "$1" -- \
        -max_total_time="$time_max_s" -max_len="$2" -timeout=10 -rss_limit_mb=2048 -print_final_stats=1
}
fuzz recover 8192
# With more damaged bytes, the reader would refuse nearly every input at its first page.
fuzz etcd_data 128
fuzz any_authority 16384
