#!/bin/sh
# Turns new mount and network namespaces into a machine of acceptance.Machines, with a node of SciFS that an
# ordinary user has mounted. Prints "ready", and stops the node at the end of its standard input.
#
# Usage: machine.sh NUMBER FIRST_MACHINES_PID SECRET [SOURCE DESTINATION]...
set -eu
number=$1 first=$2 secret=$3
shift 3
user=65534

# This namespace must not keep the mounts of other tests alive.
umount --all --lazy --no-canonicalize --types fuse.scifs 2>/dev/null || true

# The sources may be below /mnt or /tmp, so those are covered last.
disk=/dev/shm
mount -t tmpfs none $disk
mkdir $disk/dsm $disk/home $disk/machine $disk/.dev
while [ $# -gt 0 ]; do
    mkdir -p "$(dirname "$disk/$2")"
    cp -rLT "$1" "$disk/$2"
    shift 2
done
echo "machine $number" >$disk/machine/name
(umask 077; echo "$secret" >$disk/secret)
chown -R $user:$user $disk
chmod 755 $disk
mknod -m 666 $disk/.dev/fuse c 10 229
mount --bind $disk/.dev/fuse /dev/fuse
mount --bind $disk /mnt
mount -t tmpfs none /dev/shm
mount -t tmpfs none /tmp
cd /mnt

ip link set lo up
options=listen=10.0.0.$((number + 1)):7000,name=machine$number,secret=/mnt/secret,memory=2G
if [ "$number" = 0 ]; then
    ip link add eth0 type bridge
else
    ip link add eth0 type veth peer name "port$number" netns "$first"
    nsenter --net --target "$first" ip link set "port$number" up master eth0
    options=$options,join=10.0.0.1:7000
fi
ip address add "10.0.0.$((number + 1))/24" dev eth0
ip link set eth0 up

setpriv --reuid=$user --regid=$user --clear-groups \
    env --ignore-environment PATH=/usr/bin:/bin HOME=/mnt/home SCIFS_RUNTIME_DIR=/tmp/run \
    /mnt/bin/scifs -f /mnt/dsm -o "$options" >/tmp/node.log 2>&1 &
node=$!
# The node need not hand its pages over. A job that is still running fails and exits.
trap 'kill -KILL $node' EXIT
until grep -q ' /mnt/dsm fuse.scifs ' /proc/self/mounts; do
    kill -0 $node || { cat /tmp/node.log; exit 1; }
    sleep 0.05
done
echo ready
read -r _ || true
