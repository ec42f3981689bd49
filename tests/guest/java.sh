#!/bin/sh
# Runs a Java program on two JVMs over real verbs. CLASSES holds the compiled tests/integration/cli/Job.java.
#   cargo xtask guest --cpus 2 --memory 2048 -- tests/guest/java.sh SCIFS CLASSES
# It listens on non-loopback addresses, so it refuses to run outside the guest.
set -eu
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest, with cargo xtask guest" >&2; exit 2; }
scifs=$1 classes=$2
here=$(mktemp -d)
mkdir "$here/n0" "$here/n1"
# Emulated guests stall at times; the long failure timeout prevents expulsions.
options=fabric=verbs,memory=128M,failure_timeout_ms=30000,spin_us=0
"$scifs" "$here/n0" -o "name=ant,listen=10.5.0.1:7100,$options"
"$scifs" 10.5.0.1:7100 "$here/n1" -o "name=bee,listen=10.5.0.2:7100,$options"

# The optimizing compiler and a concurrent collector would only slow down so short a run.
rank() {
    "$scifs" java --mount "$here/n$1" --job verbs --rank "$1" --size 2 --timeout 300 \
        -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$classes" Job count
}
rank 1 &
printed=$(rank 0)
wait $!
echo "$printed"
[ "$printed" = "2 processes" ]
"$scifs" umount "$here/n1"
"$scifs" umount "$here/n0"
echo "1 passed, 0 failed"
