#!/bin/bash
# Usage: hosts.sh [OPTION...] COMMAND [ARGUMENT...]
#
# Makes the hosts h0, h1, ... (10.77.0.1, 10.77.0.2, ...) out of namespaces, runs COMMAND as root beside them,
# and exits with its status. Their processes, mounts and files end with this script, even if it is killed.
# It needs root, and what `cargo xtask setup hosts` installs.
#
# Each host has its own name, PIDs, network, mounts and /dev/fuse, and a tmpfs each for /home, /tmp, /var/tmp,
# /run and /dev/shm. Its other files are this machine's. Its eth0 leads to portN of the bridge `switch`, which
# is in COMMAND's network. The users are alice (4242:4242) and bob (4343:4344). In COMMAND, `on N PROGRAM...`
# runs a program on host N; see the file `on`.
#
#   --hosts N      Make N hosts instead of two.
#   --link NAME    loopback: add no delay (the default); lan: round trips of 0.1 ms, and 10 Gbit/s;
#                  slow: 0.5 ms and 1 Gbit/s. `hosts.sh --link NAME round-trip` measures the result.
#   --pin          Confine host N to CPU N.
#   --ssh          Run sshd on each host. alice knows their keys, and may log in as alice and as bob.
#   --provide-sshd  Only make sure that /usr/sbin/sshd exists, for a COMMAND that starts it itself.
#   --share DIR    Show this machine's DIR on all hosts, even if it is below a private directory. Repeatable.
#   --share-home   Give all hosts the same /home.
#   --share-files  Give the hosts no private directories, and the users no homes.
#   --share-pids   Use the caller's PID namespace, so that a PID means the same everywhere.
#   --share-network  Use the caller's network. The sshd of host N then listens on port 2200 + N of loopback.
#   --serve        Instead of running a COMMAND, print a path of `on` that the caller can use, and wait for
#                  the end of the standard input. Implies --share-pids.
set -euo pipefail

sources=$(dirname "$(realpath "$0")")
# Outside these namespaces this is an empty mount point, which all runs have in common.
state=/run/scifs-hosts
count=2 link=loopback shared=() needs_sshd=false
pins=false has_ssh=false shares_home=false shares_files=false shares_pids=false shares_network=false serves=false

fail() {
    echo "hosts.sh: $*" >&2
    exit 2
}

parse_options() {
    while [[ ${1-} = --* ]]; do
        case $1 in
            --hosts) count=${2?--hosts needs a number}; shift ;;
            --link) link=${2?--link needs a name}; shift ;;
            --pin) pins=true ;;
            --ssh) has_ssh=true needs_sshd=true ;;
            --provide-sshd) needs_sshd=true ;;
            --share) shared+=("$(realpath --no-symlinks "${2?--share needs a directory}")"); shift ;;
            --share-home) shares_home=true ;;
            --share-files) shares_files=true ;;
            --share-pids) shares_pids=true ;;
            --share-network) shares_network=true ;;
            --serve) serves=true shares_pids=true ;;
            --) shift; break ;;
            *) fail "unknown option $1; see the top of $0" ;;
        esac
        shift
    done
    command=("$@")
    # The kernel and the wake-ups of link.c take the rest of each round trip.
    case $link in
        loopback) delay_us=0 gbits=0 ;;
        lan) delay_us=30 gbits=10 ;;
        slow) delay_us=380 gbits=1 ;;
        *) fail "unknown link $link; choose loopback, lan or slow" ;;
    esac
    [[ $count =~ ^[1-9][0-9]*$ ]] && ((count < 254)) || fail "--hosts takes a number from 1 to 253"
    $serves || [ $# -gt 0 ] || fail "name a command; see the top of $0"
    if $shares_files && { $has_ssh || $shares_home; }; then
        fail "--ssh and --share-home need the users' homes; omit --share-files"
    fi
    new_network=(--net)
    if $shares_network; then
        # With shared PIDs, only its network tells which processes belong to a host.
        ! $shares_pids && [ "$link" = loopback ] || fail "--share-network excludes --share-pids and --link"
        new_network=()
    fi
}

# Runs this script again in the namespaces of the switch, and does not return.
enter_namespaces() {
    [ $EUID = 0 ] || fail "only root can create hosts; use sudo"
    export SCIFS_HOSTS_UNSHARED=1
    if $shares_pids; then
        exec unshare --net --mount "$BASH" "$0" "$@"
    fi
    # unshare ignores SIGTERM while it waits, so this shell stays to be ended by it.
    setpriv --pdeathsig KILL unshare "${new_network[@]}" --mount --pid --fork --kill-child --mount-proc \
        "$BASH" "$0" "$@"
    exit
}

# Puts the standard input before the lines of a file in /etc, for these namespaces only.
prepend_to() {
    cat - "/etc/$1" >"$state/$1"
    mount --no-mtab --bind "$state/$1" "/etc/$1"
}

create_names() {
    prepend_to passwd <<END
alice:*:4242:4242::/home/alice:/bin/bash
bob:*:4343:4344::/home/bob:/bin/bash
sshd:*:4444:65534::/run/sshd:/bin/false
END
    printf '%s\n' alice:x:4242: bob:x:4344: | prepend_to group
    for ((n = 0; n < count; n++)); do
        echo "10.77.0.$((n + 1)) h$n"
    done | prepend_to hosts
}

# xtask only unpacks the server's package, because installing it would open this machine to logins.
provide_sshd() {
    [ ! -x /usr/sbin/sshd ] || return 0
    local unpacked=${CARGO_TARGET_DIR:-target}/tools/sshd
    [[ $unpacked = /* ]] || unpacked=$sources/../../$unpacked
    [ -x "$unpacked/usr/sbin/sshd" ] || fail "sshd is missing; run \`cargo xtask setup hosts\`"
    # A layer must not be inside another, and the checkout may be anywhere.
    cp -a "$unpacked/usr" $state/sshd
    mount -t overlay -o lowerdir=$state/sshd:/usr none /usr
}

create_keys() {
    local alice=$state/home/alice/.ssh bob=$state/home/bob/.ssh
    mkdir -m 700 $alice $bob
    ssh-keygen -q -t ed25519 -N '' -C alice -f $alice/id_ed25519
    cp $alice/id_ed25519.pub $alice/authorized_keys
    cp $alice/id_ed25519.pub $bob/authorized_keys
    for ((n = 0; n < count; n++)); do
        ssh-keygen -q -t ed25519 -N '' -C "h$n" -f "$state/key$n"
        echo "h$n,10.77.0.$((n + 1)) $(<"$state/key$n.pub")" >>$alice/known_hosts
        if $shares_network; then
            printf '%s\n' "Host h$n" "HostName 127.0.0.1" "Port $((2200 + n))" "HostKeyAlias h$n" >>$alice/config
        fi
    done
}

prepare() {
    # Copies of other tests' mounts would keep their daemons from exiting.
    umount --no-mtab --all --lazy --no-canonicalize --types fuse.scifs 2>/dev/null || true
    mkdir -p $state
    mount -t tmpfs -o mode=755 none $state
    mkdir -p $state/{bin,host,home/alice,home/bob}
    cp "$sources"/{on,round-trip} $state/bin
    create_names
    if $needs_sshd; then
        provide_sshd
    fi
    if $has_ssh; then
        create_keys
    fi
    chown -R 4242:4242 $state/home/alice
    chown -R 4343:4344 $state/home/bob
    if [ "$link" != loopback ]; then
        TMPDIR=$state cc -Wall -Wextra -Werror -o $state/link "$sources/link.c"
    fi
    ip link set lo up
    $shares_network || ip link add switch up type bridge
    switch_pid=$$
    declare -p state switch_pid link delay_us gbits shared pins has_ssh shares_{home,files,pids,network} \
        >$state/settings
}

# Each init reads this pipe, and only this shell can write to it. So they notice its end, whatever the cause.
open_lifeline() {
    mkfifo $state/lifeline
    exec {lifeline}<>$state/lifeline {lifeline_reader}<$state/lifeline
    trap 'exec {lifeline}>&-; wait' EXIT
}

# Usage: start_init NUMBER|switch [PREFIX...]
# A session of its own lets the init outlive a signal to this script's process group.
start_init() {
    setsid "${@:2}" "$BASH" "$sources/init.sh" $state/settings "$1" <&"$lifeline_reader" {lifeline}>&- &
}

boot_hosts() {
    local prefix report reports=() pid
    for ((n = 0; n < count; n++)); do
        prefix=(unshare "${new_network[@]}" --mount --uts --ipc)
        $shares_pids || prefix+=(--pid --fork)
        if $pins; then
            prefix+=(taskset --cpu-list "$n")
        fi
        mkfifo "$state/report$n"
        {
            start_init "$n" "${prefix[@]}"
            exec {report}<"$state/report$n"
        } 1<>"$state/report$n"
        reports+=("$report")
    done
    for ((n = 0; n < count; n++)); do
        report=${reports[n]}
        read -r -u "$report" pid || fail "h$n did not start"
        exec {report}<&-
        echo "$pid" >"$state/pid$n"
        $shares_network || ip link set "port$n" up master switch
    done
}

parse_options "$@"
[ -v SCIFS_HOSTS_UNSHARED ] || enter_namespaces "$@"
unset SCIFS_HOSTS_UNSHARED

callers_umask=$(umask) callers_path=$PATH
umask 022
PATH=$PATH:/usr/sbin:/sbin
prepare
open_lifeline
start_init switch >/dev/null
boot_hosts
umask "$callers_umask"

if $serves; then
    echo "/proc/$$/root$state/bin/on"
    command=(cat)
fi
(PATH=$state/bin:$callers_path exec "${command[@]}") {lifeline}>&- {lifeline_reader}<&-
