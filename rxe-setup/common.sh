# Definitions sourced by the other scripts in this directory. POSIX sh.
# shellcheck shell=sh

# The exit codes are a stable interface.
# shellcheck disable=SC2034
{
    EXIT_USAGE=2     # invalid option
    EXIT_NOT_ROOT=3  # needs root
    EXIT_TOOL=4      # a command is not installed
    EXIT_KERNEL=5    # the kernel has no soft-RoCE, or no RDMA at all
    EXIT_NETDEV=6    # the network interface is missing or down
    EXIT_CONFLICT=7  # the name or the interface belongs to another device
    EXIT_FAILED=8    # an operation failed or timed out
    EXIT_NO_DEVICE=9 # there is no such RDMA device
    EXIT_PORT=10     # the device's port is not active
    EXIT_NO_GID=11   # the port has no address (GID)
    EXIT_LIBRARY=12  # libibverbs, librdmacm or the device's provider is not installed
    EXIT_ACCESS=13   # the device files can't be opened by this user
}

# One undo log per device, written by up.sh and read by down.sh. Like the devices, /run is lost on reboot.
STATE_DIR=${SCIFS_RXE_STATE_DIR:-/run/scifs-rxe}
INFINIBAND=/sys/class/infiniband

# die CODE MESSAGE...
die() {
    code=$1
    shift
    echo "${0##*/}: $*" >&2
    exit "$code"
}

log() {
    echo "${0##*/}: $*"
}

need_root() {
    [ "$(id -u)" -eq 0 ] || die "$EXIT_NOT_ROOT" "changing network devices requires root (sudo $0)"
}

# need_tool COMMAND PACKAGE
need_tool() {
    command -v "$1" >/dev/null 2>&1 ||
        die "$EXIT_TOOL" "the command '$1' is missing; install it (Debian: apt-get install $2)"
}

# need_value OPTION VALUE: fails if the option's argument is missing.
need_value() {
    [ -n "${2:-}" ] || die "$EXIT_USAGE" "$1 needs a value; see $0 --help"
}

# Rejects names that are unsafe in paths or command arguments.
check_name() {
    case $1 in
    '' | *[!A-Za-z0-9_.-]* | -* | .*)
        die "$EXIT_USAGE" "invalid device name '$1': use letters, digits, '_', '-' and '.'"
        ;;
    esac
}

# parent_of DEVICE: prints the network interface of a soft-RoCE device, or nothing for other devices.
parent_of() {
    cat "$INFINIBAND/$1/parent" 2>/dev/null || :
}

# gids_of DEVICE PORT: prints "INDEX GID" for each non-zero entry of the GID table.
gids_of() {
    (
        cd "$INFINIBAND/$1/ports/$2/gids" 2>/dev/null || exit 0
        # Use a single grep, because the table has up to 1024 entries.
        grep -Hv '^\(0000:\)\{7\}0000$' -- * 2>/dev/null | sed 's/:/ /' | sort -n
    )
}

# gid_text GID: prints the GID, in dotted notation if it is an IPv4-mapped address.
gid_text() {
    case $1 in
    0000:0000:0000:0000:0000:ffff:????:????)
        words=${1#0000:0000:0000:0000:0000:ffff:}
        high=${words%:*} low=${words#*:}
        printf '%d.%d.%d.%d\n' "0x${high%??}" "0x${high#??}" "0x${low%??}" "0x${low#??}"
        ;;
    *) echo "$1" ;;
    esac
}
