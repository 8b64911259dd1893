#!/usr/bin/env bash
# Installs tools from PyPI into a cached environment, named after the first, and prints the directory of their programs:
# scripts/python-tool.sh PACKAGE==VERSION...
set -euo pipefail

requirement="${1:?usage: python-tool.sh PACKAGE==VERSION...}"
venv="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb/${requirement/==/-}"
if [ "$(cat "$venv/installed" 2>/dev/null)" != "$*" ]; then
    python3 -m venv --clear "$venv" >&2
    "$venv/bin/pip" install --quiet --disable-pip-version-check "$@" >&2
    echo "$*" >"$venv/installed"
fi
echo "$venv/bin"
