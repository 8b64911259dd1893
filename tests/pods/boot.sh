#!/usr/bin/env bash
# Process 1 of a machine: boot.sh NAME DIRECTORY. machine.py starts it in new namespaces. It prints "booted", and ends with its input.
#
# Afterwards, the machine can write to no file outside DIRECTORY, and set no parameter of the kernel outside its own network.
set -euo pipefail

[ $$ -eq 1 ] || { echo "boot.sh must be process 1 of a new namespace" >&2; exit 2; }
name="$1" directory="$2"

mount_cgroups() {
    local mounts type target options
    mounts="$(findmnt --noheadings --list --types cgroup,cgroup2 --output FSTYPE,TARGET,FS-OPTIONS)"
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    # Mounted anew, each hierarchy has the machine's cgroup as its root.
    while read -r type target options; do
        mkdir "$target"
        mount -t "$type" -o "$(sed -E 's/,release_agent=[^,]*//; s/name=/none,name=/' <<<"$options")" "$type" "$target"
    done <<<"$mounts"
}

protect_kernel() {
    local setting
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    # The kubelet insists on these values, which would apply to the whole computer. It reads them from plain files.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        install -D /dev/stdin "$directory/sysctl/${setting%=*}" <<<"${setting#*=}"
        mount --bind "$directory/sysctl/${setting%=*}" "/proc/sys/${setting%=*}"
    done
    mount --bind /dev/null /dev/kmsg
}

mount_files() {
    local path
    mount --bind "$directory" "$directory"
    mkdir "$directory"/{etc,etc-work}
    mount -t overlay -o "lowerdir=/etc,upperdir=$directory/etc,workdir=$directory/etc-work" overlay /etc
    for path in /var/lib /var/log /tmp; do mkdir -p "$directory$path"; done
    for path in /var/lib /var/log; do mount --bind "$directory$path" "$path"; done
    mount -t tmpfs tmpfs /run
    mount -o remount,bind,ro /
}

# unshare has made all mounts private. So this links only those of the machine and its containers, as the kubelet needs it.
mount --make-rshared /
mount_cgroups
protect_kernel
mount_files
hostname "$name"
echo booted
# Meanwhile bash reaps the orphans.
read -r _ || true
