#!/usr/bin/env bash
# Checks Python with ruff, Python other than tests with mypy, and shell scripts with shellcheck. The files in lint-exempt.txt are
# left out. SHELLCHECK names the program on systems that are not Debian and have another version.
set -euo pipefail
cd "$(dirname "$0")/.."

EXEMPT=scripts/lint-exempt.txt
PYTHON_TOOLS=(ruff==0.17.5 mypy==1.18.2)
# The version in Debian 12.
SHELLCHECK_VERSION=0.9.0

# Without git, which an unpacked archive lacks.
all_files() {
    find . \( -name .git -o -name target -o -path ./data -o -path ./dist -o -name corpus \) -prune \
        -o -type d -exec test -e '{}/pyvenv.cfg' \; -prune -o -type f -printf '%P\n' | LC_ALL=C sort
}

# language FILE: sets $language by the suffix or the first line.
language() {
    local first=""
    case "$1" in
    *.py) first="#!/python" ;;
    *.sh | *.bash) first="#!/sh" ;;
    *) read -r -n 100 first <"$1" || true ;;
    esac
    language=""
    if [[ "$first" =~ ^#!.*[/\ ]python ]]; then language=python; fi
    if [[ "$first" =~ ^#!.*[/\ ](ba|da)?sh( |$) ]]; then language=shell; fi
}

find_shellcheck() {
    local programs
    if [ -n "${SHELLCHECK:-}" ]; then
        echo "$SHELLCHECK"
    elif [[ "$(shellcheck --version 2>/dev/null)" == *"version: $SHELLCHECK_VERSION"* ]]; then
        echo shellcheck
    elif programs="$(scripts/debian-programs.sh bookworm shellcheck)"; then
        echo "$programs/shellcheck"
    else
        echo "lint: install shellcheck $SHELLCHECK_VERSION, or name another version: SHELLCHECK=shellcheck" >&2
        return 1
    fi
}

# check_types FILE...: one run for each folder, because scripts import their neighbors and two folders may use one name.
check_types() {
    local folder file files untyped=() status=0
    for file in "${!exempt[@]}"; do
        if [[ "$file" == *.py ]]; then untyped+=("--untyped-calls-exclude=$(basename "$file" .py)"); fi
    done
    while read -r folder; do
        files=()
        for file in "$@"; do
            if [ "$(dirname "$file")" = "$folder" ]; then files+=("$file"); fi
        done
        MYPYPATH="$folder:scripts/lib:clients/python" "$tools/mypy" --strict --python-version 3.10 --follow-imports silent \
            --scripts-are-modules --no-error-summary --cache-dir "$tools/../mypy-cache" "${untyped[@]}" "${files[@]}" || status=1
    done < <(dirname "$@" | sort -u)
    return "$status"
}

declare -A exempt
status=0
while read -r file; do
    exempt[$file]=1
    if [ ! -f "$file" ]; then
        echo "$EXEMPT: $file does not exist; correct or remove its line"
        status=1
    fi
done < <(grep -v '^#' "$EXEMPT")

python=() typed=() shell=()
while read -r file; do
    [ -z "${exempt[$file]:-}" ] || continue
    language "$file"
    case "$language:/$file" in
    shell:*) shell+=("$file") ;;
    python:*/tests/* | python:*/test_*.py) python+=("$file") ;;
    python:*) python+=("$file") typed+=("$file") ;;
    esac
done < <(all_files)

tools="$(scripts/python-tool.sh "${PYTHON_TOOLS[@]}")"
shellcheck="$(find_shellcheck)"
if [ "${#python[@]}" -gt 0 ]; then "$tools/ruff" check --quiet --no-cache "${python[@]}" || status=1; fi
check_types "${typed[@]}" || status=1
"$shellcheck" --external-sources "${shell[@]}" || status=1
exit "$status"
