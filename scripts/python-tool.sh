#!/usr/bin/env bash
# Installs a tool from PyPI into its own cached environment and prints the directory of its programs:
# scripts/python-tool.sh PACKAGE==VERSION
set -euo pipefail

requirement="${1:?usage: python-tool.sh PACKAGE==VERSION}"
venv="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb/${requirement/==/-}"
if [ ! -e "$venv/installed" ]; then
    python3 -m venv --clear "$venv" >&2
    "$venv/bin/pip" install --quiet --disable-pip-version-check "$requirement" >&2
    touch "$venv/installed"
fi
echo "$venv/bin"
