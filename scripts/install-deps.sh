#!/usr/bin/env bash
# Installs the missing build dependencies besides Rust, on Debian and derived systems. Adds those of the tests with --test, of the
# demo and the packages with --containers, of the benchmarks with --bench, of the comparison with etcd with --compare, of the
# benchmark with Kubernetes and of etcd's suite with --kubernetes, and of the lints with --quick.
set -euo pipefail

say() { printf 'install-deps: %s\n' "$*"; }

with_tests=no
with_containers=no
with_python=no
with_compare=no
with_network=no
case "${1:-}" in
"") ;;
--test) with_tests=yes with_containers=yes with_python=yes with_network=yes ;;
--containers) with_containers=yes with_python=yes with_network=yes ;;
--kubernetes) with_python=yes with_network=yes ;;
--bench | --quick) with_python=yes ;;
--compare) with_python=yes with_compare=yes ;;
*) say "unknown argument \"$1\"; usage: install-deps.sh [--quick | --test | --containers | --bench | --compare | --kubernetes]" >&2; exit 2 ;;
esac

have() { command -v "$1" >/dev/null 2>&1; }

# bindgen needs libclang to generate RocksDB's bindings.
have_libclang() {
    [ -n "${LIBCLANG_PATH:-}" ] && return
    local file
    for file in /usr/lib/llvm-*/lib/libclang*.so* /usr/lib/*/libclang*.so* /usr/lib64/libclang*.so*; do
        [ -e "$file" ] && return
    done
    return 1
}

have_postgresql() { have initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null; }

apt_install() { "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$@"; }

# By default, the package creates a database and starts it at every boot. The tests need only the programs.
install_postgresql() (
    setting=/etc/postgresql-common/createcluster.d/vaultdb-tests.conf
    trap '"${as_root[@]}" rm -f "$setting"' EXIT
    "${as_root[@]}" mkdir -p "${setting%/*}"
    echo "create_main_cluster = false" | "${as_root[@]}" tee "$setting" >/dev/null
    apt_install postgresql
)

# By default, the package starts a web server, now and at every boot. The tests need only the program.
install_nginx() (
    policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        trap '"${as_root[@]}" rm -f "$policy"' EXIT
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" install -m 755 /dev/stdin "$policy"
    fi
    apt_install nginx
    "${as_root[@]}" update-rc.d nginx disable
)

missing=()
have g++ || missing+=(g++)
have make || missing+=(make)
have clang || missing+=(clang)
have_libclang || missing+=(libclang-dev)
# Optional. With it, all profiles and checkouts share one compilation of RocksDB, which takes three to five minutes on one core.
have ccache || missing+=(ccache)
if [ "$with_tests" = yes ]; then
    have jq || missing+=(jq)
    have etcdctl || missing+=(etcd-client)
    have patroni || missing+=(patroni python3-etcd)
    have_postgresql || missing+=(postgresql)
    have nginx || [ -x /usr/sbin/nginx ] || missing+=(nginx)
    # For promtool, which checks the alert rules.
    have promtool || missing+=(prometheus)
    # For the tests of the dashboard, which are skipped without it.
    if ! have chromium && ! have chromium-browser && ! have google-chrome && have apt-get &&
        apt-cache show chromium >/dev/null 2>&1; then
        missing+=(chromium)
    fi
fi
if [ "$with_network" = yes ]; then
    have ip || missing+=(iproute2)
    have openssl || missing+=(openssl)
fi
if [ "$with_containers" = yes ]; then
    have curl || missing+=(curl)
    # To build the Debian package and to check its unit.
    if have apt-get; then
        have dpkg-shlibdeps || missing+=(dpkg-dev)
        have systemd-analyze || missing+=(systemd)
    fi
    # Creates the runtime image if no registry is reachable.
    if have docker && docker info >/dev/null 2>&1 &&
        ! docker image inspect debian:bookworm-slim >/dev/null 2>&1; then
        have debootstrap || missing+=(debootstrap)
    fi
fi

if [ "$with_python" = yes ]; then
    have python3 || missing+=(python3)
    # Debian packages the requirements of `python3 -m venv` separately.
    { have python3 && python3 -c 'import venv, ensurepip' 2>/dev/null; } || missing+=(python3-venv)
fi
if [ "$with_compare" = yes ]; then
    # etcd's Rust client generates code during its build.
    have protoc || missing+=(protobuf-compiler)
    [ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
fi

if [ "${#missing[@]}" -gt 0 ]; then
    if ! have apt-get; then
        say "missing: ${missing[*]}; install them with this system's package manager" >&2
        exit 1
    fi
    as_root=()
    if [ "$(id -u)" -ne 0 ]; then
        have sudo || { say "missing: ${missing[*]}; run as root: apt-get install ${missing[*]}" >&2; exit 1; }
        as_root=(sudo)
        # Without a terminal, fail instead of waiting for a password.
        [ -t 0 ] || as_root+=(-n)
    fi
    say "installing with apt-get: ${missing[*]}"
    "${as_root[@]}" apt-get update -q
    if [[ " ${missing[*]} " == *" postgresql "* ]]; then install_postgresql; fi
    if [[ " ${missing[*]} " == *" nginx "* ]]; then install_nginx; fi
    apt_install "${missing[@]}"
fi

if ! have cargo; then
    say "Rust is not installed; see https://rustup.rs" >&2
    exit 1
fi
