#!/bin/sh
# Tests the mount on Debian's kernels in an emulated machine, and cuts its power. Requires root.
#
# tests/kernels.sh [--kernel VERSION] [--part PART] [-- ARGUMENTS]
#   --kernel VERSION  only this one; default: 6.1 and 6.12, which Debian 12 has
#   --part PART       only 'mount' (tests of the mount and of full disks), 'guarantees', 'memory', 'power',
#                     'zfs' (power cuts and a full pool; builds Debian's modules, which is possible for 6.1)
#                     or 'demo' (as an ordinary user)
#   ARGUMENTS         for the test programs of 'mount', such as '--skip NAME'
#
# KERNELS_DIR  directory of the kernels, which are kept, and of the logs; default /var/tmp/pmxcfs-kernels
#
# The machine has no network card, and sees this one's files read-only.
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
. tests/kernels/machine.sh
dir=${KERNELS_DIR:-/var/tmp/pmxcfs-kernels}

kernels="6.1 6.12" parts="mount guarantees memory power zfs demo"
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
        "--kernel "?*) kernels=$2 ;;
        "--part mount" | "--part guarantees" | "--part memory" | "--part power" | "--part zfs" | "--part demo") parts=$2 ;;
        "-- "*) shift; break ;;
        *) sed -n '2,/^set/s/^# \{0,1\}//p' "$0" >&2; exit 64 ;;
    esac
    shift 2
done
arguments=$*

install_missing tests
missing=""
need_package qemu-system-x86_64 qemu-system-x86
need_package /usr/share/doc/busybox-static busybox-static
need_package depmod kmod
install_packages

# Copies, so that a build meanwhile does not change them under the machine.
mkdir -p "$dir/bin"
case $parts in
    demo) targets="" ;;
    *) targets="--bin guarantees --test mount --test nodes" ;;
esac
# shellcheck disable=SC2086 # several options
cargo build --locked --workspace --bin corosync-lite --bin pmxcfs --bin pvecm --bin lab $targets \
    --message-format json-render-diagnostics >"$dir/build"
jq --raw-output 'select(.executable) | "\(.target.name) \(.executable)"' "$dir/build" |
    grep -E '^(mount|nodes|pmxcfs|corosync-lite|guarantees|lab|pvecm) ' |
    while read -r name program; do strip -o "$dir/bin/$name" "$program"; done

# Unpacks the newest package of kernel $1, and makes the file system that it starts with.
prepare() {
    release=$(apt-cache pkgnames "linux-image-$1." | grep -E '[0-9]-amd64$' | sort --version-sort | tail -n 1)
    release=${release#linux-image-}
    if [ -z "$release" ]; then
        echo "apt has no Linux $1: run 'apt-get update', or choose another with --kernel" >&2
        exit 1
    fi
    root=$dir/$release
    unpack_kernel "linux-image-$release"
    make_initrd /bin/busybox
}

# Boots, runs tests/kernels/guest.sh with these arguments, and cuts the power when that has its verdict.
boot() {
    log=$root/$(echo "$part ${2:-}" | tr -cd a-z).log
    echo "--- Linux $release: $* ($log)"
    echo "cd '$PWD' && exec tests/kernels/guest.sh '$dir' $*" >"$root/job"
    # shellcheck disable=SC2086 # several options
    run_machine / ttyS0 qemu-system-x86_64 -cpu max $drives
}

# Each boot checks what the one before was told is durable, on each of these file systems.
cut_power() {
    formats=$*
    for format in $formats; do
        rm -f "$root/$format.img"
        truncate --size 512M "$root/$format.img"
        drives="$drives -drive file=$root/$format.img,format=raw,if=virtio"
    done
    : >"$root/promised"
    for step in busy idle check; do
        boot power "$step" "$formats"
        tr -d '\r' <"$log" | grep -aE '^durable [a-z0-9]+ [0-9]+ \.$' >"$root/promised" || :
    done
}

for kernel in $kernels; do
    prepare "$kernel"
    for part in $parts; do
        drives=""
        case $part in
            mount) boot mount "" "$arguments" ;;
            guarantees | memory | demo) boot "$part" ;;
            power) cut_power ext4 xfs btrfs ;;
            zfs)
                [ "$kernel" = 6.1 ] || continue
                tests/kernels/zfs.sh "$root/zfs" "$release" >"$root/zfs.log"
                cut_power zfs
                ;;
        esac
    done
done
conclude
