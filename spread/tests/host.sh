#!/bin/sh
# Turns new namespaces into a host with a node that an ordinary user has mounted at /tmp/dsm. The sandbox
# appears at /mnt, and its directory hostNUMBER at /tmp. Prints "ready", and kills the node at the end of its
# standard input.
#
# Usage: host.sh SANDBOX NUMBER FIRST_HOSTS_PID MEMORY AS_USER...
set -eu
sandbox=$1 number=$2 first=$3 memory=$4
shift 4

# This namespace must not keep the mounts of other tests alive.
umount --all --lazy --no-canonicalize --types fuse.scifs 2>/dev/null || true
mount --bind "$sandbox" /mnt
mkdir -p "/mnt/host$number/dsm"
mount --bind "/mnt/host$number" /tmp
chown -R 65534:65534 /tmp /mnt/run /mnt/secret
mount -t tmpfs none /dev/shm
mknod -m 666 /dev/shm/fuse c 10 229
mount --bind /dev/shm/fuse /dev/fuse
mountpoint --quiet /sys/fs/fuse/connections || mount -t fusectl none /sys/fs/fuse/connections
mount -t tmpfs none /dev/shm

hostname "host$number"
address=10.0.0.$((number + 1))
options=listen=$address:7000,name=host$number,secret=/mnt/secret,memory=$memory,failure_timeout_ms=10000
ip link set lo up
if [ "$number" = 0 ]; then
    ip link add eth0 type bridge
else
    ip link add eth0 type veth peer name "port$number" netns "$first"
    nsenter --net --target "$first" ip link set "port$number" up master eth0
    options=$options,join=10.0.0.1:7000
fi
ip address add "$address/24" dev eth0
ip link set eth0 up

"$@" scifs -f /tmp/dsm -o "$options" >"/mnt/node$number.log" 2>&1 &
node=$!
trap 'kill -KILL $node' EXIT
until grep -q ' /tmp/dsm fuse.scifs ' /proc/self/mounts; do
    kill -0 $node
    sleep 0.05
done
echo ready
read -r _ || true
