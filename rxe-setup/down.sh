#!/bin/sh
# Reverts the changes that up.sh made for one device. Pre-existing devices, addresses and modules are kept.
set -u
here=$(dirname "$0")
# shellcheck source-path=SCRIPTDIR source=common.sh
. "$here/common.sh"

usage() {
    cat <<EOF
Usage: $0 [--name NAME]

Removes the soft-RoCE device NAME (default: rxe0) if up.sh created it, with the addresses and kernel modules
that up.sh added for it. Modules that are still in use stay loaded.

Exit codes: 0 success or nothing to do; 2 invalid option; 3 not root; 4 missing command; 8 operation failed.
EOF
}

undo_device() {
    [ -d "$INFINIBAND/$1" ] || return 0
    rdma link delete "$1" || die "$EXIT_FAILED" "cannot remove $1; list its users with: rdma resource"
}

undo_address() {
    # The address may have been removed already.
    ip address delete "$1" dev "$2" 2>/dev/null || :
}

# Unloading rdma_rxe destroys all soft-RoCE devices, so the modules stay loaded while any device exists. Their
# undo records then move to another device that up.sh created.
undo_modules() {
    others=$(ls "$INFINIBAND" 2>/dev/null)
    # Unload in reverse dependency order.
    for module in rdma_rxe rdma_ucm ib_uverbs; do
        case " $1 " in *" $module "*) ;; *) continue ;; esac
        [ -d "/sys/module/$module" ] || continue
        if [ -z "$others" ]; then
            modprobe --remove "$module" 2>/dev/null || log "module $module is in use and stays loaded"
            continue
        fi
        for other in $others; do
            [ -f "$STATE_DIR/$other" ] && echo "module $module" >>"$STATE_DIR/$other" && break
        done
    done
}

name=rxe0
while [ $# -gt 0 ]; do
    case $1 in
    --name) need_value "$@" && name=$2 && shift ;;
    -h | --help) usage && exit 0 ;;
    *) die "$EXIT_USAGE" "unknown option '$1'; see $0 --help" ;;
    esac
    shift
done

check_name "$name"
need_root
state=$STATE_DIR/$name
if [ ! -f "$state" ]; then
    log "nothing to undo: up.sh did not create $name"
    exit 0
fi
need_tool ip iproute2
need_tool rdma iproute2
need_tool modprobe kmod
modules=''
while read -r kind first second; do
    case $kind in
    device) undo_device "$first" ;;
    address) undo_address "$first" "$second" ;;
    module) modules="$modules $first" ;;
    esac
done <"$state"
rm -f "$state" || die "$EXIT_FAILED" "cannot remove $state"
undo_modules "$modules"
rmdir "$STATE_DIR" 2>/dev/null || :
log "reverted the setup of $name"
