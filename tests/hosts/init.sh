#!/bin/bash
# Usage: init.sh SETTINGS NUMBER|switch
#
# The first process of a host of hosts.sh. It sets up the new namespaces, prints its PID, and reaps orphans.
# At the end of its standard input it ends the host's processes. The switch needs only that last step.
set -euo pipefail
source "$1"
number=$2

# These mounts must not be recorded in this machine's /run/mount.
mount() {
    command mount --no-mtab "$@"
}

connect() {
    ip -batch - <<END
link set lo up
link add eth0 type veth peer name port$number netns /proc/$switch_pid/ns/net
address add 10.77.0.$((number + 1))/24 dev eth0
END
    # An IPv6 address would offer a way around the delay.
    if [ -d /proc/sys/net/ipv6 ]; then
        ip link set eth0 addrgenmode none
    fi
    ip link set eth0 up
}

delay_packets() {
    chrt --fifo 90 "$state/link" "$delay_us" "$gbits"
    # Holding a packet costs CPU time that a real link would not, so bare acknowledgements pass at once. TCP's
    # window therefore opens sooner than on a real link.
    iptables --wait -A OUTPUT -o eth0 -p tcp --tcp-flags ALL ACK -m length --length 0:52 -j ACCEPT
    iptables --wait -A OUTPUT -o eth0 -j NFQUEUE
}

mount_devices() {
    mknod -m 666 fuse c 10 229
    mount --bind fuse /dev/fuse
    # sysfs shows the interfaces of the network in which it was mounted.
    mkdir sys
    mount -t sysfs none sys
    mount --rbind /sys/fs/cgroup sys/fs/cgroup
    mount -t fusectl none sys/fs/fuse/connections
    mount --rbind sys /sys
    $shares_pids || mount -t proc none /proc
}

mount_private_directories() {
    local index
    for index in "${!shared[@]}"; do
        mkdir "shared$index"
        mount --rbind "${shared[index]}" "shared$index"
    done
    if $shares_home; then
        mount --bind ../home /home
    else
        mount -t tmpfs -o mode=755 none /home
        cp -a ../home/. /home
    fi
    mount -t tmpfs none /tmp
    mount -t tmpfs none /var/tmp
    mount -t tmpfs none /dev/shm
    # From here on, only relative paths lead to the state.
    mount -t tmpfs -o mode=755 none /run
    for index in "${!shared[@]}"; do
        mkdir -p "${shared[index]}"
        mount --no-canonicalize --rbind "shared$index" "${shared[index]}"
    done
}

start_sshd() {
    local sshd_pid
    mkdir /run/sshd
    cp "../key$number" /run/ssh_host_key
    cat >/run/sshd_config <<END
HostKey /run/ssh_host_key
PidFile /run/sshd.pid
PasswordAuthentication no
KbdInteractiveAuthentication no
Subsystem sftp internal-sftp
END
    if $shares_network; then
        echo "ListenAddress 127.0.0.1:$((2200 + number))" >>/run/sshd_config
    fi
    # sshd detaches before it listens, but it writes its PID afterwards.
    mkfifo /run/sshd.pid
    env --default-signal --ignore-environment /usr/sbin/sshd -f /run/sshd_config -E /run/sshd.log
    read -r -t 60 sshd_pid <>/run/sshd.pid || { cat /run/sshd.log; exit 1; }
    rm /run/sshd.pid
    echo "$sshd_pid" >/run/sshd.pid
}

boot() {
    mount -t tmpfs -o mode=755 none "$state/host"
    cd "$state/host"
    echo "h$number" >/proc/sys/kernel/hostname
    $shares_network || connect
    [ "$link" = loopback ] || delay_packets
    mount_devices
    $shares_files || mount_private_directories
    if $has_ssh; then
        start_sshd
    fi
}

# Does what the kernel does at the end of a PID namespace, to the processes in this network. They may fork
# meanwhile, so it repeats until it finds none.
kill_processes() {
    local process pid victims
    while true; do
        victims=()
        for process in /proc/[0-9]*; do
            pid=${process#/proc/}
            if [[ $process/ns/net -ef /proc/$$/ns/net && $pid != "$$" && $pid != "$switch_pid" ]]; then
                victims+=("$pid")
            fi
        done
        [ ${#victims[@]} -gt 0 ] || break
        kill -KILL "${victims[@]}" 2>/dev/null || true
        sleep 0.01
    done
}

if $shares_pids; then
    trap kill_processes EXIT
fi
if [ "$number" != switch ]; then
    # /proc is still that of hosts.sh, so this is the PID by which it knows this process.
    read -r pid _ </proc/self/stat
    boot </dev/null >&2
    echo "$pid"
fi
read -r _ || true
