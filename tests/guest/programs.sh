#!/bin/sh
# Tests the fast path on two mounts over real verbs, on Debian's stock kernel:
#   cargo xtask guest --cpus 2 -- tests/guest/programs.sh SCIFS TEST_PROGRAM_DIR [HUGE_FOLIOS]
# Without the last program, it tests the mount options and a shared mapping. With it, it runs the other tests.
# It listens on non-loopback addresses, so it refuses to run outside the guest.
set -eu
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest: cargo xtask guest --cpus 2 -- $0 ARGUMENTS" >&2; exit 2; }
scifs=$1 programs=$2 huge_folios=${3:-}
here=$(mktemp -d)
mkdir "$here/n1" "$here/n2"
secret=$here/secret
(umask 077 && head -c 32 /dev/urandom >"$secret")
# Emulated guests stall at times; the long failure timeout prevents expulsions.
options=fabric=verbs,secret=$secret,memory=64M,failure_timeout_ms=30000
"$scifs" "$here/n1" -o "name=ant,listen=10.5.0.1:7000,$options"
"$scifs" "$here/n2" -o "rdma_device=mlx5_0,$options" 2>&1 |
    grep "mlx5_0 does not exist: rxe0 port 1 is active"
"$scifs" 10.5.0.1:7000 "$here/n2" -o "name=bee,listen=10.5.0.2:7000,$options" \
    -o rdma_device=rxe0,rdma_port=1,rdma_pkey=0xffff,rdma_traffic_class=104,rdma_service_level=3

failures=0
# run PROGRAM ARGUMENTS...: runs a test program on both mounts.
run() {
    program=$1
    shift
    "$programs/$program" --dirs "$here/n1" "$here/n2" --surfaces vm --scifs "$scifs" --patience-s 120 "$@" || failures=$((failures + 1))
}
if [ "${SCIFS_FULL:-}" = 1 ]; then
    # One litmus test of each kind: one and two pages, fences, and mappings mixed with read(2).
    cases= tests="SB SB+mfences MP MP+preads LB 2+2W WRC IRIW CoRR"
else
    cases=add tests="SB+mfences MP"
fi

if [ -z "$huge_folios" ]; then
    "$scifs" doctor --require userfaultfd,rdma,memlock
    "$scifs" status "$here/n2"
    # The kill storm also needs shared FUSE mappings, which this kernel lacks.
    run hammer --milliseconds 5000 --only "$cases" --skip storm
    "$scifs" umount "$here/n2"
    "$scifs" umount "$here/n1"
    exit "$failures"
fi

# Emulation makes a step many times slower, so the races decide how long this takes.
run medley --seconds 15 --races 10 --round-ms 5000
for test in $tests; do
    run litmus --iterations 25 --only "=$test"
done
"$scifs" exec -- "$huge_folios" "$here/n1/race" "$here/n2/race" || failures=$((failures + 1))
# This kernel is too old for the caches, so there is nothing to warm.
"$scifs" status "$here/n2" | grep -F "cache off (needs Linux 6.6)" || failures=$((failures + 1))
"$programs/histories" --dirs "$here/n1" "$here/n2" --trials 6 --crossings 1 --warm-passes 1 ||
    failures=$((failures + 1))
"$scifs" umount "$here/n2"
"$scifs" umount "$here/n1"
"$(dirname "$0")/one-sided.sh" "$scifs" || failures=$((failures + 1))
exit "$failures"
