#!/bin/sh
# Shows by counters that runs of pages are written from frame to frame, and that they fall back to SEND where
# they cannot. Prints their costs per GiB. Then lets an expelled node write too late, which needs a debug
# build:
#   cargo xtask guest --cpus 2 -- tests/guest/one-sided.sh SCIFS
# It listens on non-loopback addresses, so it refuses to run outside the guest.
set -eu
[ "${SCIFS_GUEST:-}" = 1 ] || { echo "run this in the guest, with cargo xtask guest" >&2; exit 2; }
scifs=$1
here=$(mktemp -d)
mib=1048576
head -c $((2 * mib)) /dev/urandom >"$here/data"

# node NUMBER OPTIONS [WRAPPER...]: mounts a node.
node() {
    number=$1 options=$2
    shift 2
    mkdir "$here/$number"
    # Emulated guests stall at times; the long failure timeout prevents expulsions.
    "$@" "$scifs" "$here/$number" -o "name=n$number,listen=10.5.0.$number:7100,metrics=127.0.0.1:910$number" \
        -o "fabric=verbs,failure_timeout_ms=30000,spin_us=0,lanes=2,$options"
}

# counters NUMBER NAME...: prints some of a node's counters.
counters() {
    port=910$1
    shift
    bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0"; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; cat <&3' "$port" |
        awk -v names="$*" '{ value[$1] = $2 } END {
            for (n = 1; n <= split(names, name); n++) print value["scifs_" name[n]]
        }'
}

# expect WHAT FROM TO PERCENT COMMAND...: checks that COMMAND moves at least 1 MiB between two nodes, and that
# the share that neither of them copies is at least PERCENT. If that is 0, they must copy everything.
passed=0
expect() {
    what=$1 from=$2 to=$3 percent=$4
    shift 4
    sample() {
        counters "$from" rdma_sent_bytes_total rdma_copied_bytes_total rdma_registrations_total \
            rdma_work_requests_total
        counters "$to" pages_placed_total
    }
    before=$(sample)
    "$@"
    set -- $before $(sample)
    sent=$(($6 - $1)) copied=$(($7 - $2)) registered=$(($8 - $3)) posted=$(($9 - $4))
    placed=$(((${10} - $5) * 4096))
    echo "$what: $placed of $sent bytes from frame to frame; per GiB, $((copied * 1024 / sent)) MiB copied," \
        "$((registered * 1024 * mib / sent)) registrations and $((posted * 1024 * mib / sent)) work requests"
    [ "$sent" -ge $mib ] && [ $((placed * 100)) -ge $((sent * percent)) ] || exit 1
    [ "$copied" -le $((2 * (sent - placed))) ] || exit 1
    [ "$percent" -gt 0 ] || [ $((placed + registered)) = 0 ] || exit 1
    passed=$((passed + 1))
}

# data [COPIES]: prints the test data.
data() {
    for _ in $(seq "${1:-1}"); do cat "$here/data"; done
}

# store FILE [COPIES]: writes the test data.
store() {
    data "${2:-1}" | dd of="$1" bs=1M iflag=fullblock conv=fsync status=none
}

# verify FILE [COPIES]: reads the test data.
verify() {
    data "${2:-1}" | cmp - "$1"
}

# verify_mapped FILE COPIES: reads the test data on the fast path.
verify_mapped() {
    data "$2" | "$scifs" exec -- /usr/bin/python3 -S -c '
import mmap, sys
with open(sys.argv[1], "r+b") as file:
    mapping = mmap.mmap(file.fileno(), 0)
sys.exit(b"".join(iter(lambda: mapping.read(4096), b"")) != sys.stdin.buffer.read())' "$1"
}

# eventually COMMAND...: repeats a command until it succeeds.
eventually() {
    for _ in $(seq 120); do
        "$@" && return
        sleep 1
    done
    echo "timed out: $*" >&2
    exit 1
}

node 1 memory=64M
join=join=10.5.0.1:7100
node 2 "memory=16M,replicas=2,$join"
store "$here/1/mapped" 4
expect "a cold read on the fast path" 1 2 90 verify_mapped "$here/2/mapped" 4
rm "$here/1/mapped"
expect "replication" 2 1 50 store "$here/2/replicated"
verify "$here/1/replicated"
store "$here/1/file"
expect "a sequential read" 1 2 50 verify "$here/2/file"
: >"$here/1/large"
expect "eviction" 2 1 25 store "$here/2/large" 9
verify "$here/1/large" 9
rm "$here/1/large" "$here/1/replicated"
expect "scifs ping --bandwidth" 1 2 0 "$scifs" ping --bandwidth "$here/2"
# A third daemon would overload an emulated guest.
"$scifs" umount "$here/2"

# An ordinary user's limit on locked memory.
node 3 "memory=64M,$join" prlimit --memlock=$((8 * mib)) setpriv --bounding-set=-ipc_lock
expect "to a node with ulimit -l 8192" 1 3 0 verify "$here/3/file"
store "$here/3/from"
expect "from a node with ulimit -l 8192" 3 1 0 verify "$here/1/from"
"$scifs" umount "$here/3"

# This node stops itself when it has the key for its first write. The read fails once the node is expelled.
node 4 "memory=64M,$join" env SCIFS_WITHHELD=write:1
head -c $((2 * mib)) /dev/zero | tr '\0' x | dd of="$here/4/late" bs=1M iflag=fullblock conv=fsync status=none
pinned_kib() { awk '$1 == "VmPin:" { print $2 }' "/proc/$(pgrep -of "$here/1 ")/status"; }
idle_kib=$(pinned_kib)
has_keys() { [ "$(pinned_kib)" -gt "$idle_kib" ]; }
dd if="$here/1/late" of=/dev/null bs=1M count=1 status=none &
eventually has_keys
if wait $! || has_keys; then exit 1; fi
data | dd of="$here/1/late" bs=1M iflag=fullblock conv=notrunc status=none
has_written() { [ "$(counters 4 'rdma_bulk_bytes_total{verb="write"}')" -gt 0 ]; }
pkill -CONT -f "$here/4"
eventually has_written
eventually verify "$here/4/late"
verify "$here/1/late"
echo "a late write from an expelled node changed nothing"
passed=$((passed + 1))

"$scifs" umount "$here/4"
"$scifs" umount "$here/1"
echo "$passed passed, 0 failed"
