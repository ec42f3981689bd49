#!/bin/sh
# Integration test of up.sh, down.sh and check.sh: cargo xtask guest --wire none -- rxe-setup/test.sh
# It loads kernel modules and creates devices, so it runs only in the guest.
set -u
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source-path=SCRIPTDIR source=common.sh
. "$here/common.sh"
[ "${SCIFS_GUEST:-}" = 1 ] || die "$EXIT_USAGE" "run this in the guest: cargo xtask guest --wire none -- $0"

passed=0
failures=0

# expect CODE TEXT COMMAND...: asserts that the command exits with CODE and prints TEXT.
expect() {
    want=$1 text=$2
    shift 2
    got=0
    printed=$("$@" 2>&1) || got=$?
    if [ "$got" = "$want" ] && echo "$printed" | grep -qF -- "$text"; then
        echo "ok: $* -> $got"
        passed=$((passed + 1))
    else
        echo "FAILED: $* -> $got, expected $want and '$text'; it printed:"
        echo "$printed" | sed 's/^/    /'
        failures=$((failures + 1))
    fi
}

# assert DESCRIPTION COMMAND...: asserts that the command succeeds.
assert() {
    description=$1
    shift
    if "$@" >/dev/null 2>&1; then
        echo "ok: $description"
        passed=$((passed + 1))
    else
        echo "FAILED: $description"
        failures=$((failures + 1))
    fi
}

no_devices() {
    [ -z "$(ls "$INFINIBAND" 2>/dev/null)" ]
}

lo_lacks_address() {
    ! ip -o address show dev lo | grep -qF " 10.5.0.1/32 "
}

# Initial state: no device and no modules.
expect 5 "not loaded" "$here/check.sh"
expect 0 "nothing to undo" "$here/down.sh"
expect 0 "Usage:" "$here/up.sh" --help
expect 2 "unknown option" "$here/up.sh" --nonsense
expect 2 "needs a value" "$here/up.sh" --name
expect 2 "invalid device name" "$here/up.sh" --name ../x
expect 2 "prefix length" "$here/up.sh" --address 10.5.0.1
expect 6 "no network interface" "$here/up.sh" --netdev nope0
ip link add test0 type dummy
expect 6 "is down" "$here/up.sh" --netdev test0
# Other users may be unable to enter the directories above the source tree.
public=/run/rxe-setup-copy
cp -r "$here" "$public" && chmod -R a+rX "$public"
expect 3 "root" setpriv --reuid 65534 --clear-groups "$public/up.sh"
expect 3 "root" setpriv --reuid 65534 --clear-groups "$public/down.sh"
minimal_path=/run/rxe-setup-test
mkdir -p "$minimal_path"
for tool in dirname id ip; do ln -sf "$(command -v "$tool")" "$minimal_path/"; done
expect 4 "'rdma' is missing" env PATH="$minimal_path" /bin/sh "$here/up.sh"

# A kernel without soft-RoCE.
mount -t tmpfs none /lib/modules
expect 5 "has no module ib_uverbs" "$here/up.sh"
umount /lib/modules
assert "a failed up.sh leaves no undo log" [ ! -f "$STATE_DIR/rxe0" ]

# up.sh is idempotent.
expect 0 "rxe0 is ready on lo" "$here/up.sh" --netdev lo --address 10.5.0.1/32
before=$(cat "$STATE_DIR/rxe0")
expect 0 "already exists" "$here/up.sh" --netdev lo --address 10.5.0.1/32
assert "the second up.sh adds no undo records" [ "$before" = "$(cat "$STATE_DIR/rxe0")" ]
expect 0 "10.5.0.1 RoCE v2 lo" "$here/check.sh"
expect 0 "soft-RoCE on lo" "$here/check.sh" --name rxe0
expect 9 "no RDMA device rxe7" "$here/check.sh" --name rxe7
expect 7 "lo already has" "$here/up.sh" --name rxe1 --netdev lo
expect 13 "permission denied" sh -c "chmod 600 /dev/infiniband/uverbs0; setpriv --reuid 65534 --clear-groups $public/check.sh"

# Removing the first device, whose setup loaded the modules, must not affect a second device.
ip link set test0 up
expect 7 "choose another --name" "$here/up.sh" --name rxe0 --netdev test0
expect 0 "rxe1 is ready on test0" "$here/up.sh" --name rxe1 --netdev test0 --address 10.7.0.1/24
expect 0 "reverted" "$here/down.sh"
expect 0 "10.7.0.1" "$here/check.sh" --name rxe1
assert "down.sh removed the address that up.sh had added" lo_lacks_address
ip link set test0 down
expect 10 "no active port" "$here/check.sh" --name rxe1
expect 0 "reverted" "$here/down.sh" --name rxe1
expect 0 "nothing to undo" "$here/down.sh" --name rxe1
assert "no device is left" no_devices
assert "the modules that up.sh loaded are unloaded" [ ! -d /sys/module/rdma_rxe ]
assert "no state is left" [ ! -d "$STATE_DIR" ]

# Pre-existing devices are kept.
modprobe --all ib_uverbs rdma_ucm rdma_rxe
rdma link add rxe0 type rxe netdev lo
expect 0 "already exists" "$here/up.sh" --netdev lo
expect 0 "nothing to undo" "$here/down.sh"
assert "down.sh keeps a device that up.sh did not create" [ -d "$INFINIBAND/rxe0" ]

echo "$passed passed, $failures failed"
[ "$failures" -eq 0 ]
