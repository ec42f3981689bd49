#!/bin/bash
# Checks that a job with --hosts chooses soft-RoCE by itself, and TCP if a host cannot use that. It also moves a
# process and a thread to the other host, on Debian's stock kernel.
#   cargo xtask guest --cpus 2 --memory 2048 -- tests/guest/hosts.sh SCIFS
# It listens on non-loopback addresses, so it refuses to run outside the guest.
set -euo pipefail
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest, with cargo xtask guest" >&2; exit 2; }
scifs=$1
if [ $# = 1 ]; then
    # On a real machine, udev and the administrator's limits grant these.
    chmod 666 /dev/infiniband/*
    ulimit -l unlimited
    # Soft-RoCE works only in the first network namespace.
    exec tests/hosts/hosts.sh --ssh --share-network "$0" "$scifs" inside
fi

on 0 sh -c 'cat >scifs; chmod +x scifs; printf "Host *\nConnectTimeout 120\nServerAliveInterval 120\n" >>.ssh/config' <"$scifs"
for part in scifs-spread-rank libscifs_spread_preload.so team; do
    on 0 sh -c "cat >$part; chmod +x $part" <"$(dirname "$scifs")/$part"
done
# Emulated guests stall at times; the long failure timeout prevents expulsions.
site=(--hosts h1 --timeout 300 -o memory=64M,failure_timeout_ms=120000,spin_us=0)

# Usage: expect FABRIC WORDS
expect() {
    local script='cd $SCIFS_MOUNT
        if [ $SCIFS_RANK = 1 ]; then hostname >new; mv new name; exit; fi
        until [ -e name ]; do sleep 0.2; done
        echo "read $(cat name)"; scifs status --json .'
    on 0 ./scifs with-cluster "${site[@]}" -- sh -c "$script" 2>&1 | tee /tmp/printed
    grep -q "2 hosts over $2" /tmp/printed
    grep -q "\"fabric\": \"$1\"" /tmp/printed
    grep -qx "read h1" /tmp/printed
}

expect verbs RDMA
on 1 sh -c 'echo ulimit -l 8192 >.bashrc'
expect tcp "TCP.*h1: ulimit -l"

# The first team is a process that leaves as a whole, with both of its threads. The second is the job's first
# process, whose threads leave through shared memory.
on 0 ./scifs spread "${site[@]}" --threads 1 --distribute remote -- sh -c './team; exec ./team' | tee /tmp/printed
[ "$(cat /tmp/printed)" = $'3 ranks\n3 ranks' ]
echo "3 passed, 0 failed"
