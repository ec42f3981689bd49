#!/bin/sh
# Runs programs of bench/src/apps on two nodes over real verbs, under both consistency models, and compares
# their checksums with a sequential run. APPS holds the compiled programs. Then runs java.sh with CLASSES.
#   cargo xtask guest --cpus 2 --memory 2048 -- tests/guest/apps.sh SCIFS APPS CLASSES
# It listens on non-loopback addresses, so it refuses to run outside the guest.
set -eu
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest, with cargo xtask guest" >&2; exit 2; }
scifs=$1 apps=$2 classes=$3
here=$(mktemp -d)
mkdir "$here/n0" "$here/n1"
# Emulated guests stall at times; the long failure timeout prevents expulsions.
options=fabric=verbs,memory=64M,failure_timeout_ms=30000,spin_us=0
# The mount that creates a file sets its model, and rank 0 creates it.
"$scifs" "$here/n0" -o "name=ant,listen=10.5.0.1:7000,consistency=strict,$options"
"$scifs" 10.5.0.1:7000 "$here/n1" -o "name=bee,listen=10.5.0.2:7000,consistency=lazy,$options"

passed=0
for program in "matmul 40" "sor 100 6" "radix 4096" "lu 30" "roundtrip 320 3" "nbody 128 2" "tsp 9" \
    "jacobi 100 4" "kmeans 1000 2" "broadcast 300000"; do
    set -- $program
    name=$1
    shift
    expected=$("$apps/$name" "$here/sequential" 0 1 "$@" | cut -d' ' -f2)
    # Except in a full run, the programs alternate between the models.
    for creator in $([ "${SCIFS_FULL:-}" = 1 ] && echo 0 1 || echo $((passed % 2))); do
        "$scifs" exec -- "$apps/$name" "$here/n$((1 - creator))/$name$creator" 1 2 "$@" &
        result=$("$scifs" exec -- "$apps/$name" "$here/n$creator/$name$creator" 0 2 "$@")
        wait $!
        echo "$program, created on n$creator: $result"
        [ "${result#* }" = "$expected" ]
        passed=$((passed + 1))
    done
done
"$scifs" umount "$here/n1"
"$scifs" umount "$here/n0"
echo "$passed passed, 0 failed"
"$(dirname "$0")/java.sh" "$scifs" "$classes"
