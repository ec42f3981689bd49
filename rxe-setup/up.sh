#!/bin/sh
# Creates a soft-RoCE device, which provides RDMA verbs over an ordinary network interface.
# Idempotent. Every change is recorded in an undo log for down.sh.
set -u
here=$(dirname "$0")
# shellcheck source-path=SCRIPTDIR source=common.sh
. "$here/common.sh"

# The kernel creates GIDs asynchronously after an address is added.
READY_SECONDS_MAX=15

usage() {
    cat <<EOF
Usage: $0 [--name NAME] [--netdev INTERFACE] [--address ADDRESS/PREFIX]...

Creates the soft-RoCE device NAME (default: rxe0) on INTERFACE (default: the default route's interface,
or lo). Each --address is added to the interface and becomes a GID, so several nodes can run on one host.
The script is idempotent, and ./down.sh reverts its changes.

Exit codes: 0 success; 2 invalid option; 3 not root; 4 missing command; 5 the kernel lacks rdma_rxe;
6 interface missing or down; 7 name or interface in use; 8 operation failed or timed out.
EOF
}

default_netdev() {
    found=$(ip -o route show default 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p' | head -n 1)
    echo "${found:-lo}"
}

# Checks that the undo log is writable before making any change.
prepare_state() {
    mkdir -p "$STATE_DIR" || die "$EXIT_FAILED" "cannot create the state directory $STATE_DIR"
    [ -w "$STATE_DIR" ] || die "$EXIT_FAILED" "cannot write to the state directory $STATE_DIR"
}

# Appends a record to the undo log.
record_undo() {
    echo "$*" >>"$STATE_DIR/$name" || die "$EXIT_FAILED" "cannot write $STATE_DIR/$name; undo by hand: $*"
}

load_modules() {
    for module in ib_uverbs rdma_ucm rdma_rxe; do
        [ -d "/sys/module/$module" ] && continue
        modprobe --dry-run --quiet "$module" ||
            die "$EXIT_KERNEL" "the kernel $(uname -r) has no module $module. Debian's linux-image-amd64 has it" \
                "(the cloud kernel does not); in a container the host has to load it"
        modprobe "$module" || die "$EXIT_KERNEL" "cannot load $module; see dmesg"
        record_undo "module $module"
    done
}

add_addresses() {
    for address in $addresses; do
        ip -o address show dev "$netdev" | grep -qF " $address " && continue
        ip address add "$address" dev "$netdev" ||
            die "$EXIT_FAILED" "cannot add address $address to $netdev"
        record_undo "address $address $netdev"
    done
}

create_device() {
    if [ -d "$INFINIBAND/$name" ]; then
        parent=$(parent_of "$name")
        [ "$parent" = "$netdev" ] && return
        die "$EXIT_CONFLICT" "device $name exists on ${parent:-a hardware NIC}; choose another --name"
    fi
    for device in "$INFINIBAND"/*; do
        [ "$(parent_of "${device##*/}")" = "$netdev" ] &&
            die "$EXIT_CONFLICT" "$netdev already has the soft-RoCE device ${device##*/}; use it (--name ${device##*/})," \
                "or remove it with: rdma link delete ${device##*/}"
    done
    rdma link add "$name" type rxe netdev "$netdev" ||
        die "$EXIT_FAILED" "cannot create $name on $netdev; see dmesg"
    record_undo "device $name"
    created=yes
}

is_ready() {
    grep -q ACTIVE "$INFINIBAND/$name/ports/1/state" 2>/dev/null || return 1
    gids=$(gids_of "$name" 1 | while read -r _ gid; do gid_text "$gid"; done)
    [ -n "$gids" ] || return 1
    for address in $addresses; do
        case $address in
        *:*) ;; # IPv6 addresses have several text forms; assume that their GIDs appear with the others.
        *) echo "$gids" | grep -qxF "${address%/*}" || return 1 ;;
        esac
    done
}

wait_ready() {
    tries=$((READY_SECONDS_MAX * 10))
    until is_ready; do
        tries=$((tries - 1))
        [ "$tries" -gt 0 ] || die "$EXIT_FAILED" "$name was created but has no active port with a GID after" \
            "$READY_SECONDS_MAX s; check that $netdev has an IP address, or run ./check.sh for details"
        sleep 0.1
    done
}

name=rxe0 netdev='' addresses='' created=''
while [ $# -gt 0 ]; do
    case $1 in
    --name) need_value "$@" && name=$2 && shift ;;
    --netdev) need_value "$@" && netdev=$2 && shift ;;
    --address)
        need_value "$@"
        case $2 in
        *[!0-9A-Fa-f.:/]*) die "$EXIT_USAGE" "invalid address '$2'" ;;
        */*) addresses="$addresses $2" ;;
        *) die "$EXIT_USAGE" "--address $2 needs a prefix length, as in $2/32" ;;
        esac
        shift
        ;;
    -h | --help) usage && exit 0 ;;
    *) die "$EXIT_USAGE" "unknown option '$1'; see $0 --help" ;;
    esac
    shift
done

check_name "$name"
need_root
need_tool ip iproute2
need_tool rdma iproute2
need_tool modprobe kmod
[ -n "$netdev" ] || netdev=$(default_netdev)
check_name "$netdev"
[ -d "/sys/class/net/$netdev" ] || die "$EXIT_NETDEV" "there is no network interface '$netdev'; see: ip link"
case $(ip -o link show dev "$netdev") in
*[\<,]UP[,\>]*) ;;
*) die "$EXIT_NETDEV" "the network interface $netdev is down; bring it up with: ip link set $netdev up" ;;
esac
prepare_state
load_modules
add_addresses
create_device
wait_ready
if [ -n "$created" ]; then log "$name is ready on $netdev"; else log "$name already exists on $netdev"; fi
