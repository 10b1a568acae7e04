#!/bin/sh
# node.sh STEP FORMAT DISK PROMISED: a cluster of one node on a disk whose power is about to be cut.
# Checks what PROMISED lists as durable, writes, and says 'ready' on descriptor 3.
#   busy   makes the file system; the cut comes during writes with fsync
#   idle   it comes 5 s after a write without fsync
#   check  nothing is written; a pool of ZFS is filled
set -eu
step=$1 format=$2 disk=$3 promised=$4 data=/var/lib/pve-cluster

for private in /run /dev/shm /etc/pve /etc/corosync /var/lib/corosync; do
    mkdir -p $private
    mount -t tmpfs none $private
done
mkdir -p $data
if [ "$format" = zfs ]; then
    zfs=$(dirname "$promised")/zfs
    export PATH="$zfs/sbin:$PATH" LD_LIBRARY_PATH="$zfs/lib/x86_64-linux-gnu" ZPOOL_IMPORT_UDEV_TIMEOUT_MS=0
    for module in spl zavl zlua znvpair zunicode zcommon icp zzstd zfs; do insmod "$zfs/modules/$module.ko"; done
    # zpool would partition a whole disk, and wait for udev. A loop device passes each flush on.
    vdev=$(losetup --find --show --direct-io=on "$disk")
    if [ "$step" = busy ]; then
        zpool create -f -m legacy pool "$vdev"
    else
        zpool import -f -d "$vdev" pool
    fi
    mount -i -t zfs pool $data
else
    modprobe "$format"
    [ "$step" != busy ] || "mkfs.$format" -q "$disk"
    mount -t "$format" "$disk" $data
fi
hostname n1
ip link set lo up
ip address add 192.0.2.1/32 dev lo
echo "192.0.2.1 n1" >/run/hosts
mount --bind /run/hosts /etc/hosts
cat >/etc/corosync/corosync.conf <<END
totem {
    version: 2
    cluster_name: power
    config_version: 1
    token: 10000
}
quorum {
    provider: corosync_votequorum
}
nodelist {
    node {
        name: n1
        nodeid: 1
        ring0_addr: 192.0.2.1
    }
}
END
"$COROSYNC_BIN" -f 3>&- &
"$PMXCFS_BIN" -f 3>&- &
tries=0
until [ "$(stat -c %a /etc/pve/local 2>/dev/null)" = 755 ]; do
    [ $((tries += 1)) -lt 300 ]
    sleep 1
done

# Version N of the file: its number, and so many lines that it takes several pages.
version() {
    seq "$1" $(($1 + $1 % 7 * 2000))
}

# On a full disk, a write fails in the end, the daemon goes on, and it writes again when there is room.
fill() {
    dd if=/dev/zero of=$data/filler bs=1M status=none || :
    while version $((count + 1)) | dd of=/etc/pve/file conv=fsync status=none; do
        [ $((count += 1)) -lt 2000 ]
        head -c 100000 /dev/zero >>$data/filler || :
    done
    echo "checked $format: the pool is full at version $count"
    [ "$(head -n 1 /etc/pve/file)" -ge $count ]
    rm $data/filler
    tries=0
    until version 1 | dd of=/etc/pve/file conv=fsync status=none; do
        [ $((tries += 1)) -lt 120 ]
        sleep 1
    done
    version 1 | cmp - /etc/pve/file
}

count=0
if [ "$step" != busy ]; then
    least=$(sed -n "s/^durable $format \([0-9]*\) .*/\1/p" "$promised" | tail -n 1)
    count=$(head -n 1 /etc/pve/file)
    echo "checked $format: version $count, at least $least was promised"
    [ "$count" -ge "$least" ]
    version "$count" | cmp - /etc/pve/file
fi
case $step in
    check) [ "$format" != zfs ] || fill ;;
    idle)
        count=$((count + 1))
        version $count | dd of=/etc/pve/file status=none
        sleep 5
        echo "durable $format $count ."
        ;;
    busy)
        while :; do
            version $((count += 1)) >/run/next
            dd if=/run/next of=/etc/pve/file bs=1M conv=fsync status=none
            echo "durable $format $count ."
            [ $count != 20 ] || echo ready >&3
        done
        ;;
esac
echo ready >&3
