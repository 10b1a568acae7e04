#!/bin/sh
# guest.sh DIR PART [ARGUMENTS]: one part of tests/kernels.sh or tests/arm64.sh, in its machine. Ends with a verdict.
set -eu
# Set on the kernel's command line, and so only in that machine.
root=${kernel_root:?this runs only in the machine of tests/kernels.sh}
bin=$1/bin part=$2
shift 2
trap 'echo; echo "verdict: failed"; sleep infinity' EXIT
export HOME=/root PMXCFS_TEST_ALL=1 PMXCFS_LAB_SHARED=1 PMXCFS_LAB_DIR=/labs TMPDIR=/labs/tmp
export PMXCFS_BIN="$bin/pmxcfs" COROSYNC_BIN="$bin/corosync-lite"
mkdir -p /dev/shm /lib/modules /labs
mount -t tmpfs none /dev/shm
mount -t tmpfs none /run
# Not in /run, which each test host has for itself.
mount -t tmpfs -o size=3G none /labs
mkdir /run/lock
mkdir -m 1777 "$TMPDIR"
ln -s /proc/self/fd /dev/fd
for stream in 0:stdin 1:stdout 2:stderr; do ln -s "/proc/self/fd/${stream%:*}" "/dev/${stream#*:}"; done
mount --bind "$root/lib/modules" /lib/modules
modprobe --all fuse loop tun virtio_blk

case $part in
    mount)
        status=0
        (cd pmxcfs && "$bin/mount" --color never --skip tools:: "$@") || status=1
        # The arguments of the caller may select tests too, and filters add up; so all others are skipped.
        others=$("$bin/nodes" --list --format terse | sed -n '/^crash::/d; /^answered::/d; s/^\([a-z_]*::\).*/--skip \1/p' | uniq)
        # shellcheck disable=SC2086 # two words per module
        "$bin/nodes" --color never $others --skip kills_lose --skip readers_do_not "$@" || status=1
        [ $status = 0 ]
        ;;
    arm64)
        echo "checked on $(uname -rm), with pages of $(getconf PAGESIZE) bytes"
        status=0
        # This machine has no compiler.
        "$bin/corosync_client" --color never qb:: --skip libqb_clients_work_unmodified "$@" || status=1
        ip link set lo up
        "$bin/corosync_lite" --color never net::bind:: "$@" || status=1
        "$bin/debian" --color never group_corosync:: "$@" || status=1
        (cd pmxcfs && "$bin/mount" --color never --skip tools:: "$@") || status=1
        [ $status = 0 ]
        ;;
    guarantees)
        "$bin/guarantees" --nodes 3 --faults 3 --token 10000 --beat 2000 --only cut,kill-pmxcfs,kill-all
        ;;
    demo)
        # As udev sets it.
        chmod 666 /dev/fuse
        tests/kernels/demo.sh "$bin"
        ;;
    memory)
        modprobe zram
        echo 1G >/sys/block/zram0/disksize
        mkswap /dev/zram0
        swapon /dev/zram0
        mount -t cgroup2 none /sys/fs/cgroup
        echo +memory >/sys/fs/cgroup/cgroup.subtree_control
        "$bin/guarantees" --nodes 3 --faults 3 --token 10000 --beat 2000 --only low-memory
        ;;
    power)
        step=$1 nodes=""
        shift
        for format in "$@"; do
            disk=$(echo /dev/vd? | cut -d ' ' -f $(($(echo "$nodes" | wc -w) + 1)))
            mkfifo "/run/$format"
            unshare --mount --net --uts tests/kernels/node.sh "$step" "$format" "$disk" "$root/promised" \
                3>"/run/$format" &
            # Lets it start.
            { head -n 1 "/run/$format" >"/run/$format.said"; } &
            nodes="$nodes $!"
        done
        # shellcheck disable=SC2086 # one word per process
        wait $nodes
        [ "$(cat /run/*.said | grep -c ready)" = $# ]
        ;;
esac
echo
echo "verdict: passed"
sleep infinity
