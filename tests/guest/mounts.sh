#!/bin/sh
# Tests the writeback barrier with two mounts on a kernel that needs it (Linux 6.6 to 6.15):
#   cargo xtask guest --debian trixie --wire none --cpus 2 -- tests/guest/mounts.sh SCIFS TEST_PROGRAM_DIR
set -eu
scifs=$1 programs=$2
uname -r
here=$(mktemp -d)
# Emulated guests stall at times; the long failure timeout prevents expulsions.
"$scifs" dev up --nodes 2 -o memory=64M,failure_timeout_ms=30000 "$here"
failures=0
"$programs/hammer" --dirs "$here/n1" "$here/n2" --patience-s 120 --milliseconds 10000 --only synced || failures=1
"$scifs" dev down "$here"
exit "$failures"
