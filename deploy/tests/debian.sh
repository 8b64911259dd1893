#!/usr/bin/env bash
# Installs, starts, reinstalls and removes the package in /dist. run.sh runs this in a new container.
# There is no systemd, so the script runs the unit's command as the unit's user.
set -Eeuo pipefail
trap 'echo "debian.sh: line $LINENO failed: $BASH_COMMAND"; cat /tmp/log' ERR

START_SECONDS_MAX=60
UNIT=/usr/lib/systemd/system/vaultdb.service
SETTINGS=/etc/vaultdb/vaultdb.toml

unit_value() { sed -n "s/^$1=//p" "$UNIT"; }
# Slim images leave out man pages by default.
install_package() { dpkg --path-include='/usr/share/*' --install /dist/*.deb >>/tmp/log; }

start() {
    local command deadline=$((SECONDS + START_SECONDS_MAX))
    read -ra command <<<"$(unit_value ExecStart)"
    setpriv --reuid "$(unit_value User)" --regid "$(unit_value Group)" --clear-groups --no-new-privs --bounding-set -all \
        "${command[@]}" >>/tmp/log 2>&1 &
    node=$!
    until vaultdb probe --url http://localhost:11000/readyz 2>/dev/null; do
        [ "$SECONDS" -lt "$deadline" ]
        sleep 0.1
    done
}

stop() {
    kill -TERM "$node"
    wait "$node"
}

install_package
[ "$(stat -c '%U:%G %a' /var/lib/vaultdb /etc/vaultdb | xargs)" = "vaultdb:vaultdb 700 root:vaultdb 750" ]
[ ! -L /etc/systemd/system/multi-user.target.wants/vaultdb.service ]
zgrep -qi '^\.TH vaultdb' /usr/share/man/man1/vaultdb.1.gz
bash -c '. /usr/share/bash-completion/completions/vaultdb && complete -p vaultdb' >/dev/null
grep -q '^#compdef vaultdb' /usr/share/zsh/vendor-completions/_vaultdb
grep -q '^complete -c vaultdb' /usr/share/fish/vendor_completions.d/vaultdb.fish
start
vaultdb put color blue >>/tmp/log
stop

# For dpkg this is an upgrade. It keeps settings and data.
echo 'log = "warn"' >>"$SETTINGS"
install_package
grep -q '^log = "warn"' "$SETTINGS"
start
[ "$(vaultdb get color)" = blue ]
stop

dpkg --remove vaultdb >>/tmp/log
[ ! -e /usr/bin/vaultdb ]
[ ! -e "$UNIT" ]
[ -e "$SETTINGS" ]
dpkg --purge vaultdb >>/tmp/log
[ ! -e /etc/vaultdb ]
[ -e /var/lib/vaultdb/identity.json ]
