#!/bin/sh
# Checks that a program pages its memory on Debian's stock kernel, which lacks UFFDIO_MOVE. The job is in a control
# group of version 2, and the nodes use soft-RoCE.
#   cargo xtask guest --cpus 2 -- tests/guest/paging.sh SCIFS PAGING
# It listens on non-loopback addresses, so it refuses to run outside the guest.
set -eu
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest, with cargo xtask guest" >&2; exit 2; }
scifs=$1 paging=$2
cd "$(mktemp -d)"
mkdir dsm donor
(umask 077 && head -c 32 /dev/urandom >secret)
# Emulated guests stall at times; the long failure timeout prevents expulsions.
options=fabric=verbs,secret=$PWD/secret,failure_timeout_ms=120000,spin_us=0
"$scifs" dsm -o "listen=10.5.0.1:7000,$options"
"$scifs" 10.5.0.1:7000 donor -o "listen=10.5.0.2:7000,memory=256M,$options"

group=/sys/fs/cgroup/job
[ -e /sys/fs/cgroup/cgroup.controllers ] || mount -t cgroup2 none /sys/fs/cgroup
echo +memory >/sys/fs/cgroup/cgroup.subtree_control
mkdir $group
echo 80M >$group/memory.max
(
    echo 0 >$group/cgroup.procs
    export MIB=64 STEPS=0
    exec "$scifs" spread --mount dsm --timeout 300 -- "$paging" fill_and_check threads_fork_and_remap
) 2>&1 | tee printed
grep -qx "ok threads_fork_and_remap" printed
grep -q "MiB on other nodes" printed
grep -qx "oom_kill 0" $group/memory.events
"$scifs" umount donor
"$scifs" umount dsm
echo "1 passed, 0 failed"
