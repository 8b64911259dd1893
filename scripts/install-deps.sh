#!/usr/bin/env bash
# Installs what the build needs besides Rust, with apt. Without apt or root, it prints the command for this system. An argument adds
# what a test tier or another task needs. This also runs on macOS, with bash 3.2 and BSD tools.
set -euo pipefail

say() { printf 'install-deps: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

case "${1:-}" in
"") groups="" ;;
--python) groups="python" ;;
--compare) groups="python protobuf" ;;
--cost) groups="python counters" ;;
--kubernetes) groups="python network" ;;
--containers) groups="python network containers" ;;
--dist) groups="python containers packaging" ;;
--test-more) groups="python network containers clients counters" ;;
--release-check) groups="python network containers clients packaging patroni counters" ;;
*) die "usage: install-deps.sh [--python | --compare | --cost | --kubernetes | --containers | --dist | --test-more | --release-check]" ;;
esac

# The demo and the tests of containers compile nothing if they are given a binary.
compiles=yes
if [[ "${1:-}" == --containers && -n "${VAULTDB_BINARY:-}" ]]; then compiles=""; fi

# The command that installs packages on this system, and its names for the compiler and libclang.
if [ "$(uname -s)" = Darwin ]; then
    installer="brew install" compiler="" libclang=""
elif have apt-get; then
    installer="apt-get install" compiler=g++ libclang=libclang-dev
elif have dnf; then
    installer="dnf install" compiler=gcc-c++ libclang=clang-devel
elif have pacman; then
    installer="pacman -S" compiler=gcc libclang=clang
elif have apk; then
    installer="apk add" compiler=build-base libclang=clang-dev
elif have zypper; then
    installer="zypper install" compiler=gcc-c++ libclang=clang-devel
else
    installer="" compiler=g++ libclang=libclang
fi

# bindgen loads libclang to generate RocksDB's bindings. If LIBCLANG_PATH is set, it looks nowhere else.
have_libclang() {
    if [ -n "${LIBCLANG_PATH:-}" ]; then
        [ -f "$LIBCLANG_PATH" ] || any_exists "$LIBCLANG_PATH"/libclang*
    else
        any_exists /usr/{,local/}lib*/{,*/,llvm*/lib/,llvm/*/lib*/}libclang{,-[0-9]*}.so*
    fi
}

any_exists() {
    local file
    for file; do
        if [ -e "$file" ]; then return 0; fi
    done
    return 1
}

find_missing() {
    case "$1" in
    build)
        if [ "$(uname -s)" = Darwin ]; then
            # The compilers in PATH are stubs until Apple's tools are installed, which include libclang.
            xcode-select --print-path >/dev/null 2>&1 || die "the C++ compiler and libclang are missing; run: xcode-select --install"
        else
            { have cc && { have g++ || have clang++; }; } || required+=" $compiler"
            have_libclang || required+=" $libclang"
            # rocksdb-cxx.sh prefers it to g++.
            have clang++ || optional+=" clang"
        fi
        # With it, checkouts and profiles with the same optimization share one compilation of RocksDB, which takes minutes.
        have ccache || optional+=" ccache"
        ;;
    python)
        python3 -c 'import venv, ensurepip' 2>/dev/null || need python3 python3-venv
        ;;
    protobuf)
        # etcd's Rust client generates code during its build.
        { have protoc && [ -e /usr/include/google/protobuf/descriptor.proto ]; } || need protoc protobuf-compiler libprotobuf-dev
        ;;
    counters)
        have valgrind || need valgrind valgrind
        have perf || optional+=" linux-perf"
        ;;
    network)
        have ip || need ip iproute2
        have openssl || need openssl openssl
        ;;
    containers)
        have curl || need curl curl
        # It creates the runtime image if no registry is reachable.
        if docker info >/dev/null 2>&1 && ! docker image inspect debian:bookworm-slim >/dev/null 2>&1; then
            have debootstrap || optional+=" debootstrap"
        fi
        ;;
    clients)
        have jq || need jq jq
        have etcdctl || need etcdctl etcd-client
        have nginx || [ -x /usr/sbin/nginx ] || need nginx nginx
        have haproxy || [ -x /usr/sbin/haproxy ] || need haproxy haproxy
        have node || need node nodejs
        have javac || need javac default-jdk-headless
        have go || need go golang-go
        # In Debian 12, it has no package of its own.
        have promtool || need promtool "$(apt-cache pkgnames promtool 2>/dev/null | grep -x promtool || echo prometheus)"
        have chromium || have chromium-browser || have google-chrome || optional+=" chromium"
        ;;
    packaging)
        have dpkg-shlibdeps || need dpkg-shlibdeps dpkg-dev
        have systemd-analyze || need systemd-analyze systemd
        ;;
    patroni)
        any_exists /usr/bin/python3 || need /usr/bin/python3 python3
        have initdb || any_exists /usr/lib/postgresql/*/bin/initdb || need initdb postgresql
        ;;
    esac
}

# need PROGRAM DEBIAN_PACKAGE...: other systems are told the name of the program.
need() {
    if has_apt; then required+=" ${*:2}"; else programs+=" $1"; fi
}

has_apt() { [ "$installer" = "apt-get install" ]; }

# sudo may ask for a password only on a terminal, and not for an optional tool.
as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    elif [ -t 0 ] && [ -n "$required" ]; then
        sudo "$@"
    else
        sudo -n "$@"
    fi
}

# The tests need only the programs of PostgreSQL and the proxies. By default, their packages start a server, now and at every boot.
apt_install() (
    say "installing with apt-get: $*"
    temporary=""
    trap '[ -z "$temporary" ] || as_root rm -f $temporary' EXIT
    write_temporarily() {
        temporary+=" $1"
        printf '%b\n' "$2" | as_root install -D -m 755 /dev/stdin "$1"
    }
    if [[ " $* " == *" postgresql "* ]]; then
        write_temporarily /etc/postgresql-common/createcluster.d/vaultdb-tests.conf "create_main_cluster = false"
    fi
    proxies="$(printf '%s\n' "$@" | grep -xE 'nginx|haproxy' || true)"
    if [[ -n "$proxies" && ! -e /usr/sbin/policy-rc.d ]]; then
        write_temporarily /usr/sbin/policy-rc.d '#!/bin/sh\nexit 101'
    fi
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$@" || exit
    for proxy in $proxies; do as_root update-rc.d "$proxy" disable; done
)

# These are lists of words, because bash 3.2 takes an empty array for an unset variable.
required="" optional="" programs=""
for group in ${compiles:+build} $groups; do find_missing "$group"; done

if [ -n "$required$optional" ] && has_apt && as_root true 2>/dev/null; then
    # One unreachable source fails the update, although the others may have the packages.
    as_root apt-get update -q || true
    if [ -n "$required" ] && apt_install $required; then required=""; fi
    if [ -n "$optional" ] && apt_install $optional; then optional=""; fi
fi

[ -z "$optional" ] || say "continuing without optional tools; to add them: ${installer:-install}$optional"
[ -z "$required" ] || say "packages are missing; as root: ${installer:-install}$required"
[ -z "$programs" ] || say "install the packages that have these programs:$programs"
[ -z "$compiles" ] || have cargo || die "Rust is not installed; see https://rustup.rs"
[ -z "$required$programs" ]
