#!/usr/bin/env bash
# conda-programs.sh NAME "PROGRAM..." PACKAGE=VERSION...
#
# Prints the directory of programs that tests and benchmarks use. That is the variable NAME_PROGRAMS, in capitals, or else a cache,
# into which micromamba or conda installs the packages from conda-forge. On failure, the last line of standard error is the reason.
set -euo pipefail

name="$1"
read -ra programs <<<"$2"
packages=("${@:3}")
variable="${name^^}_PROGRAMS"

die() { printf '%s\n' "$*" >&2; exit 1; }

if [ -n "${!variable:-}" ]; then
    for program in "${programs[@]}"; do
        [ -x "${!variable}/$program" ] || die "$variable=${!variable} has no $program"
    done
    realpath "${!variable}"
    exit
fi

prefix="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb/$name"
mkdir -p "${prefix%/*}"
# Tests that run side by side wait for one installation.
exec 9>"$prefix.lock"
flock 9
if [ "$(cat "$prefix/installed" 2>/dev/null)" != "${packages[*]}" ]; then
    installer="$(command -v micromamba || command -v conda)" ||
        die "install micromamba, or set $variable to a directory with ${programs[*]}"
    rm -rf "$prefix"
    "$installer" create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "${packages[@]}" >&2 ||
        die "${installer##*/} could not install ${packages[*]}"
    # micromamba can exit with 0 when it is interrupted.
    for program in "${programs[@]}"; do
        [ -x "$prefix/bin/$program" ] || die "${installer##*/} has not installed $program"
    done
    echo "${packages[*]}" >"$prefix/installed"
fi
echo "$prefix/bin"
