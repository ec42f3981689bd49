#!/bin/sh
# Tests the writeback barrier, huge folios and the caches with two mounts, on a kernel that needs the barrier
# (Linux 6.6 to 6.15):
#   cargo xtask guest --debian trixie --wire none --cpus 2 -- tests/guest/mounts.sh SCIFS PROGRAMS HUGE_FOLIOS
set -eu
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest: it opens /dev/fuse to all users" >&2; exit 2; }
scifs=$1 programs=$2 huge_folios=$3
uname -r
# The build directory may be inaccessible to other users.
bin=$(mktemp -d)
cp "$scifs" "$programs/hammer" "$programs/histories" "$programs/medley" "$programs/libscifs_preload.so" \
    "$huge_folios" "$bin"
chmod -R a+rX "$bin"
chmod 666 /dev/fuse
failures=0
if [ "${SCIFS_FULL:-}" = 1 ]; then milliseconds=10000; else milliseconds=5000; fi
# Root and other users obtain the barrier's descriptors in different ways.
for user in 0 65534; do
    home=$(mktemp -d)
    chown "$user:$user" "$home"
    cd "$home"
    run="setpriv --reuid=$user --regid=$user --clear-groups env HOME=$home SCIFS_RUNTIME_DIR=$home/run"
    # Emulated guests stall at times; the long failure timeout prevents expulsions.
    $run "$bin/scifs" dev up --nodes 2 -o memory=64M,failure_timeout_ms=30000 "$home/dsm"
    $run "$bin/scifs" status "$home/dsm/n1" | grep "huge folios on" || failures=1
    $run "$bin/scifs" exec --user-mode-only -- "$bin/huge_folios" "$home/dsm/n1/race" "$home/dsm/n2/race" ||
        failures=1
    $run "$bin/hammer" --dirs "$home/dsm/n1" "$home/dsm/n2" --patience-s 120 --milliseconds "$milliseconds" \
        --only synced || failures=1
    $run "$bin/scifs" status "$home/dsm/n1" | grep "cache on" || failures=1
    $run "$bin/histories" --dirs "$home/dsm/n1" "$home/dsm/n2" --trials 6 --crossings 2 --warm-passes 10 ||
        failures=1
    # Emulation makes a step many times slower, so the races decide how long this takes. Each user has half.
    # Both seeds soon have a round with a linker on each node, without which one race cannot occur.
    $run "$bin/medley" --dirs "$home/dsm/n1" "$home/dsm/n2" --seconds 15 --races 10 --round-ms 5000 \
        --seed $((user == 0 ? 0 : 4)) || failures=1
    $run "$bin/scifs" dev down "$home/dsm"
done
exit "$failures"
