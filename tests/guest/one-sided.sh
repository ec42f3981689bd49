#!/bin/sh
# Shows by counters that bulk transfers use RDMA WRITE, that they fall back to SEND where they cannot, and
# that neither registers memory. Prints their costs per GiB:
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
        -o "failure_timeout_ms=30000,spin_us=0,lanes=2,$options"
}

# sample NUMBER: prints the bytes of all pages that a node has sent, and of its bulk transfers by SEND and by
# WRITE. Then prints the device's count of WRITEs: the messages received, less those sent with SEND.
sample() {
    bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0"; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; cat <&3' "910$1" |
        awk '{ value[$1] = $2 } END {
            bulk = "scifs_rdma_bulk_bytes_total{verb=\""
            print value["scifs_pages_sent_total"] * 4096, value[bulk "send\"}"], value[bulk "write\"}"]
        }'
    counters=/sys/class/infiniband/rxe0/ports/1/hw_counters
    read -r received <$counters/rdma_recvs
    read -r sent <$counters/rdma_sends
    echo $((received - sent))
}

# costs NUMBER: prints the bytes that a node has sent and copied, its registrations and its work requests.
costs() {
    bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0"; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; cat <&3' "910$1" |
        awk '{ value[$1] = $2 } END {
            print value["scifs_rdma_sent_bytes_total"], value["scifs_rdma_copied_bytes_total"],
                value["scifs_rdma_registrations_total"], value["scifs_rdma_work_requests_total"]
        }'
}

# expect WHAT NUMBER VERB COMMAND...: checks that a node transfers at least 1 MiB with VERB during COMMAND,
# and nothing with the other verb.
passed=0
expect() {
    what=$1 number=$2 verb=$3
    shift 3
    costs_before=$(costs "$number")
    before=$(sample "$number")
    "$@"
    set -- $before $(sample "$number")
    all=$(($5 - $1)) send=$(($6 - $2)) write=$(($7 - $3)) device=$(($8 - $4))
    echo "$what: of $all bytes, $write by WRITE and $send by its fallback; the device counted $device WRITEs"
    # A WRITE carries at most 64 KiB. The device's count is off by the few SENDs that are in flight.
    if [ "$verb" = write ]; then
        [ "$write" -ge $mib ] && [ "$send" = 0 ] && [ "$device" -ge $((write / 65536 / 2)) ] || exit 1
    else
        [ "$send" -ge $mib ] && [ "$write" = 0 ] && [ "$device" -lt 24 ] || exit 1
    fi
    set -- $costs_before $(costs "$number")
    sent=$(($5 - $1)) copied=$(($6 - $2)) registered=$(($7 - $3)) posted=$(($8 - $4))
    echo "  $registered registrations; per GiB, $((copied * 1024 / sent)) MiB copied" \
        "and $((posted * 1024 * mib / sent)) work requests"
    # Each of the two lanes registers its ring when it connects.
    [ "$3" -gt 0 ] && [ "$registered" -le 2 ] || exit 1
    passed=$((passed + 1))
}

# store FILE [COPIES]: writes the test data.
store() {
    for _ in $(seq "${2:-1}"); do cat "$here/data"; done |
        dd of="$1" bs=1M iflag=fullblock conv=fsync status=none
}

# verify FILE [COPIES]: reads the test data.
verify() {
    for _ in $(seq "${2:-1}"); do cat "$here/data"; done | cmp - "$1"
}

node 1 fabric=verbs,memory=64M
join=join=10.5.0.1:7100
node 2 "fabric=verbs,memory=16M,replicas=2,$join"
expect "replication" 2 write store "$here/2/replicated"
verify "$here/1/replicated"
store "$here/1/file"
expect "a sequential read" 1 write verify "$here/2/file"
: >"$here/1/large"
expect "eviction" 2 write store "$here/2/large" 9
verify "$here/1/large" 9
rm "$here/1/large" "$here/1/replicated"
expect "scifs ping --bandwidth" 1 write "$scifs" ping --bandwidth "$here/2"
# A third daemon would overload an emulated guest.
"$scifs" umount "$here/2"

# An ordinary user's limit on locked memory.
node 3 "fabric=verbs,memory=64M,$join" prlimit --memlock=$((8 * mib)) setpriv --bounding-set=-ipc_lock
expect "to a node with ulimit -l 8192" 1 send verify "$here/3/file"
store "$here/3/from"
expect "from a node with ulimit -l 8192" 3 send verify "$here/1/from"

"$scifs" umount "$here/3"
"$scifs" umount "$here/1"
echo "$passed passed, 0 failed"
