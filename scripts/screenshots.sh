#!/usr/bin/env bash
# Creates the screenshots of the dashboard in docs/images from a real cluster, with headless Chromium.
# The page uses the font Inter if it is installed (Debian: fonts-inter).
set -euo pipefail
cd "$(dirname "$0")/.."

have() { command -v "$1" >/dev/null 2>&1; }
have chromium || have chromium-browser || have google-chrome ||
    { echo "screenshots: Chromium is not installed" >&2; exit 1; }

cargo test --locked --workspace --test cluster -- --ignored dashboard::screenshots
ls -l docs/images
