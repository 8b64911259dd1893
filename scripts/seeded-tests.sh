#!/usr/bin/env bash
# Prints the names of the Rust tests that may depend on a seed, as filters for `cargo test`. These are the tests of each file that has a
# property test, or that calls `seed()` of the cluster tests.
set -euo pipefail
cd "$(dirname "$0")/.."

files="$(grep --recursive --files-with-matches --include '*.rs' --exclude-dir target --exclude dice.rs \
    --extended-regexp 'proptest! *[{(]|TestRunner|(^|[^_.[:alnum:]])seed\(\)' .)"
while read -r file; do
    names="$(awk '/#\[([a-z_]+::)?test[](]/ { is_test = 1 }
        is_test && match($0, /fn [a-z0-9_]+/) { print substr($0, RSTART + 3, RLENGTH - 3); is_test = 0 }' "$file")"
    if [ -z "$names" ]; then
        echo "seeded-tests: $file draws a seed, but has no test. Draw the seed in the tests, and pass it as an argument." >&2
        exit 1
    fi
    echo "$names"
done <<<"$files"
