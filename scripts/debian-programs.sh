#!/usr/bin/env bash
# Unpacks packages of a Debian release into a cache, named after the first, and prints the directory of their programs:
# scripts/debian-programs.sh [--go] SUITE PACKAGE...
#
# --go adds the Go packages that they depend on. The file "versions" in the cache lists what it has. --mirror only prints the mirror.
#
# They come from DEBIAN_MIRROR, by default the Debian mirror that apt uses. apt checks their signatures with the keys in the file
# DEBIAN_KEYRING, by default those of the system. Nothing is installed, and no root is needed.
set -euo pipefail

die() { printf 'debian-programs: %s\n' "$*" >&2; exit 1; }

find_mirror() {
    command -v apt-get >/dev/null || die "this system has no apt-get"
    # shellcheck disable=SC2016 # apt expands it.
    mirror="${DEBIAN_MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | sed -n 1p)}"
    [ -n "$mirror" ] || die "apt knows no Debian mirror; set DEBIAN_MIRROR, or on Debian run apt-get update"
}

if [ "$*" = --mirror ]; then
    find_mirror
    exec echo "$mirror"
fi
with_go=no
if [ "${1:-}" = --go ]; then
    with_go=yes
    shift
fi
[ $# -ge 2 ] || die "usage: debian-programs.sh [--go] SUITE PACKAGE..."
suite="$1"
shift
cache="${XDG_CACHE_HOME:-$HOME/.cache}/vaultdb"
unpacked="$cache/$suite-$1"

if [ ! -d "$unpacked" ]; then
    find_mirror
    keyring="$(realpath -e "${DEBIAN_KEYRING:-/usr/share/keyrings/debian-archive-keyring.gpg}")" ||
        die "set DEBIAN_KEYRING to a file with the keys of Debian's archive"

    mkdir -p "$cache"
    work="$(mktemp -d "$unpacked.XXXXXX")"
    trap 'rm -rf "$work"' EXIT
    cd "$work"
    mkdir -p lists/partial
    echo "deb [signed-by=$keyring] $mirror $suite main" >sources.list
    # The hooks of the system's configuration would update or clean the system's caches.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >apt.conf
    # A download that hangs must fail before the timeout of a test step does.
    apt=(
        timeout --foreground 10m
        apt-get -qq -c apt.conf -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
        -o Dir::State::Status=/dev/null -o "Dir::Cache=$work" -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)"
    )
    "${apt[@]}" update --error-on=any >&2
    packages=("$@")
    if [ "$with_go" = yes ]; then
        "${apt[@]}" --simulate --no-install-recommends install "$@" >simulation
        mapfile -t packages < <(awk '/^Inst golang/ { print $2 }' simulation)
    fi
    "${apt[@]}" download "${packages[@]}" >&2
    for package in ./*.deb; do
        dpkg -x "$package" root
        dpkg-deb --show "$package" >>root/versions
    done
    # Another run may have been faster.
    mv -T root "$unpacked" 2>/dev/null || [ -d "$unpacked" ] || die "cannot create $unpacked"
fi
echo "$unpacked/usr/bin"
