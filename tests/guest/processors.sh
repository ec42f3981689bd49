#!/bin/bash
# Runs jobs of scifs spread on two guests, with each as rank 0. The first must lack ADX and protection keys, and
# the second must have both, so that their instructions and the formats of their registers differ.
#   cargo xtask guest --nodes 2 --processor OLD --processor NEW -- \
#       tests/guest/processors.sh SCIFS PROCESSORS DISPATCH
# It listens on non-loopback addresses, so it refuses to run outside the guests.
set -euo pipefail
[ "${SCIFS_GUEST_NODES:-}" = 2 ] || { echo "run this in two guests, with cargo xtask guest" >&2; exit 2; }
scifs=$1 processors=$2 dispatch=$3 node=$SCIFS_GUEST_NODE
[ "$(grep -m1 ^flags /proc/cpuinfo | grep -cE ' adx .* ospke')" = "$node" ]
cd "$(mktemp -d)"
mkdir dsm
(umask 077 && echo "only these two guests are on this network" >secret)
# Emulated guests stall at times; the long failure timeout prevents expulsions.
options=fabric=tcp,secret=$PWD/secret,memory=512M,failure_timeout_ms=120000,spin_us=0,listen=$SCIFS_GUEST_IP:7000
if [ "$node" = 1 ]; then
    until (: </dev/tcp/10.5.0.1/7000) 2>/dev/null; do sleep 0.2; done
    options+=,join=10.5.0.1:7000
fi
"$scifs" dsm -o "$options"

# Usage: job DISTRIBUTION COMMAND...
# Both guests call this. Rank 0 then has the job's output and its errors in files.
jobs=0
job() {
    jobs=$((jobs + 1))
    "$scifs" spread --mount dsm --job "job$jobs" --size 2 --rank "$rank" --timeout 600 --threads 1 \
        --distribute "$1" -- "${@:2}" >output 2>errors || { cat output errors; exit 1; }
    [ "$rank" = 1 ] || echo "$SECONDS s: $*" | cat - output errors
}

# Usage: expect OUTPUT [ERROR]
# Without an ERROR, no process has stayed on rank 0 or has returned there.
expect() {
    [ "$rank" = 0 ] || return 0
    [ "$(cat output)" = "$1" ]
    if [ $# = 1 ]; then [ "$(grep -c "rank 0" errors)" = 0 ]; else grep -q "$2" errors; fi
}

export OPENBLAS_NUM_THREADS=2
# On either guest, the job must make the choices that the older one makes.
native=$("$dispatch")
expected=${native/with ADX/without ADX}
[ "$(grep -c "with AVX2\|for Haswell" <<<"$expected")" = 3 ]

for first in 0 1; do
    rank=$((node ^ first))
    # The child leaves as a whole, before its loader asks for the processor.
    job remote sh -c "$dispatch; true"
    expect "$expected"
    # The libraries choose their code on rank 0, and their threads run it on both ranks.
    job always "$dispatch"
    expect "$expected"

    job random-threads "$processors" cpuid_gives_the_same_answers_everywhere vector_registers_keep_their_values
    expect $'ok cpuid_gives_the_same_answers_everywhere\nok vector_registers_keep_their_values'
    # Only the newer guest saves the rights of protection keys, which the older cannot restore.
    remedies=("a component was dropped" "returns to rank 0")
    SAVES_ALL=1 job always "$processors" saved_registers_fit_and_can_be_restored_elsewhere
    expect "ok saved_registers_fit_and_can_be_restored_elsewhere" "${remedies[first]}"
done
USES_ADX=1 job random-threads "$processors" instructions_that_cpuid_shows_work_everywhere
expect "ok instructions_that_cpuid_shows_work_everywhere" "the processor of scifs-guest-0 lacks"
"$scifs" umount dsm
[ "$node" = 1 ] || echo "$jobs passed, 0 failed"
