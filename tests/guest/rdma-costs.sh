#!/bin/sh
# Prints what bulk transfers over RDMA cost per GiB, and checks that they register no memory:
#   cargo xtask guest --cpus 2 -- tests/guest/rdma-costs.sh SCIFS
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

# sample NUMBER: prints the bytes that a node has sent and copied, its registrations and its work requests.
sample() {
    bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0"; printf "GET /metrics HTTP/1.0\r\n\r\n" >&3; cat <&3' "910$1" |
        awk '{ value[$1] = $2 } END {
            print value["scifs_rdma_sent_bytes_total"], value["scifs_rdma_copied_bytes_total"],
                value["scifs_rdma_registrations_total"], value["scifs_rdma_work_requests_total"]
        }'
}

# expect WHAT NUMBER COMMAND...: checks that a node sends at least 1 MiB during COMMAND, and registers nothing.
passed=0
expect() {
    what=$1 number=$2
    shift 2
    before=$(sample "$number")
    "$@"
    set -- $before $(sample "$number")
    sent=$(($5 - $1)) copied=$(($6 - $2)) registered=$(($7 - $3)) posted=$(($8 - $4))
    [ "$sent" -ge $mib ] || { echo "$what: only $sent bytes were sent"; exit 1; }
    echo "$what, per GiB: $((registered * 1024 * mib / sent)) registrations, $((copied * 1024 / sent)) MiB copied," \
        "$((posted * 1024 * mib / sent)) work requests"
    [ "$3" -gt 0 ] && [ "$registered" = 0 ] || exit 1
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
expect "replication" 2 store "$here/2/replicated"
verify "$here/1/replicated"
store "$here/1/file"
expect "a sequential read" 1 verify "$here/2/file"
: >"$here/1/large"
expect "eviction" 2 store "$here/2/large" 9
verify "$here/1/large" 9
rm "$here/1/large" "$here/1/replicated"
# A third daemon would overload an emulated guest.
"$scifs" umount "$here/2"

# An ordinary user's limit on locked memory, which leaves no room for lanes.
node 3 "fabric=verbs,memory=64M,$join" prlimit --memlock=$((8 * mib)) setpriv --bounding-set=-ipc_lock
expect "to a node with ulimit -l 8192" 1 verify "$here/3/file"
store "$here/3/from"
expect "from a node with ulimit -l 8192" 3 verify "$here/1/from"

"$scifs" umount "$here/3"
"$scifs" umount "$here/1"
echo "$passed passed, 0 failed"
