#!/usr/bin/env bash
# python-release.sh oldest|newest
#
# Prints the directory of the oldest or the newest Python that the client supports, with gevent and gunicorn from PyPI. The interpreter
# is that in PYTHON_OLDEST_PROGRAMS or PYTHON_NEWEST_PROGRAMS, or in a cache. See conda-programs.sh.
set -euo pipefail
scripts="$(dirname "$0")"

case "$*" in
oldest) version="$(sed -n 's/^requires-python = ">=\(.*\)"/\1/p' "$scripts/../clients/python/pyproject.toml")" ;;
newest) version=3.15 ;;
*) echo "usage: python-release.sh oldest|newest" >&2; exit 2 ;;
esac

interpreter="$("$scripts/conda-programs.sh" "python_$1" python3 "python=$version")"
# python-tool.sh names an environment only after its packages, so each interpreter needs its own cache.
cache="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb/packages-of-python-$("$interpreter/python3" -c 'import sys; print(sys.version.split()[0])')"
# The worker of gunicorn for gevent needs `packaging`.
PATH="$interpreter:$PATH" XDG_CACHE_HOME="$cache" exec "$scripts/python-tool.sh" gevent==26.9.0 gunicorn==27.0.1 packaging==26.4
