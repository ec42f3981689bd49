#!/bin/sh
# The init of the guest that nbd.py starts. /dev/vda is for ext4 and /dev/vdb for swap.
set -e
trap 'echo "failed with status $?"; sleep 1' EXIT
export PATH=/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
modprobe -a virtio_pci virtio_blk crc32c_generic ext4

mount -t ext4 /dev/vda /root
mkdir /root/dir
for index in $(seq 100); do echo "$index" >"/root/dir/$index"; done
cp /bin/busybox /root/before
dd if=/dev/zero of=/root/deleted bs=1M count=16 conv=fsync
rm /root/deleted /root/dir/?5
sync
fstrim /root

mkswap /dev/vdb
swapon -d /dev/vdb
/swap "$SWAP_MIB" &
# The host now drains a node, and may migrate this guest.
read -r _
touch /stop
wait $!
grep pswp /proc/vmstat

echo 3 >/proc/sys/vm/drop_caches
cp /root/before /root/after
umount /root
echo finished
read -r _
