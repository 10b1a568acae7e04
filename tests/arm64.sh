#!/bin/sh
# Tests the programs for arm64 under emulation, on an amd64 machine with Debian 12. Requires root.
#
# tests/arm64.sh [--part PART] [--crate NAME] [--kernel PATTERN] [-- ARGUMENTS]
#   --part PART       only 'packages' (builds them), 'units' (unit tests), 'mount' (the mount, libqb's rings and
#                     Debian's Corosync on Debian's kernel) or 'cluster' (two amd64 nodes and one arm64 node)
#   --crate NAME      for 'units': only this one, such as pmxcfs-core
#   --kernel PATTERN  for 'mount': the end of a kernel package's name; default 'arm64-16k', with pages of 16 KiB
#   ARGUMENTS         for the test programs of 'units' and 'mount', or for 'guarantees' in 'cluster'
#
# ARM64_DIR     directory of the arm64 system and kernels, which are kept, and of the logs; default /var/tmp/pmxcfs-arm64
# ARM64_NATIVE  for 'cluster': directory with the amd64 programs, if they are built already
#
# The unit tests take more than an hour. They leave out two simulations of key changes, and simulate
# 5 rings instead of 150. The part 'cluster' needs an idle machine, or calls on the emulated node
# take longer than the 5 s that it allows.
#
# Like 'systemd/packages/build.sh --arch arm64', this adds that architecture to dpkg.
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
. tests/kernels/machine.sh
dir=${ARM64_DIR:-/var/tmp/pmxcfs-arm64}
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
system=$dir/system

parts="packages units mount cluster" kernel=arm64-16k
crates="corosync-os corosync-client corosync-lite pmxcfs-core pmxcfs-client pmxcfs-store pmxcfs-admin pmxcfs-shares pmxcfs pvecm lab"
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
        "--part packages" | "--part units" | "--part mount" | "--part cluster") parts=$2 ;;
        "--crate "?*) crates=$2 ;;
        "--kernel "?*) kernel=$2 ;;
        "-- "*) shift; break ;;
        *) sed -n '2,/^set/s/^# \{0,1\}//p' "$0" >&2; exit 64 ;;
    esac
    shift 2
done

install_missing arm64
prepare_arm64
mkdir -p "$dir/bin"

# Builds programs for arm64, and copies them to $dir/bin under the names of their targets.
build() { # CARGO_ARGUMENTS
    cargo "$@" --locked --target $arm64_triple --message-format json-render-diagnostics >"$dir/build"
    jq --raw-output 'select(.executable) | "\(.target.name) \(.executable)"' "$dir/build" |
        while read -r name program; do aarch64-linux-gnu-strip -o "$dir/bin/$name" "$program"; done
}

# The programs that the tests start, from Debian. They are only unpacked, which needs no emulation.
make_system() {
    [ ! -d "$system" ] || return 0
    rm -rf "$system.new"
    mmdebstrap --quiet --variant=extract --architectures=arm64 --hook-dir=/usr/share/mmdebstrap/hooks/merged-usr \
        --include='?essential' --include=busybox-static,corosync,iproute2,kmod,libqb-dev,mount,procps,python3 \
        bookworm "$system.new"
    cp "$system.new/usr/share/base-passwd/passwd.master" "$system.new/etc/passwd"
    cp "$system.new/usr/share/base-passwd/group.master" "$system.new/etc/group"
    echo "127.0.0.1 localhost" >"$system.new/etc/hosts"
    mv "$system.new" "$system"
}

# Runs a command with its output in a log, of which it shows the result.
logged() { # NAME COMMAND...
    log=$dir/$1.log; shift
    echo "--- $log"
    "$@" >"$log" 2>&1 || failed="$failed $log"
    grep -a '^test result' "$log" || tail -n 20 "$log"
}

part_packages() {
    systemd/packages/build.sh --debug --arch arm64
    for package in corosync-lite pmxcfs pvecm; do
        deb=$(echo "$target/debian-arm64/${package}"_*_arm64.deb)
        dpkg-deb --field "$deb" Depends | grep libc6
        dpkg-deb --extract "$deb" "$dir/unpacked"
        qemu-aarch64 "$dir/unpacked/usr/bin/$package" --version
        rm -r "$dir/unpacked"
    done
}

part_units() {
    # Each of these two simulations encrypts for more than ten minutes under emulation.
    set -- --skip keys_agree_after_any_history --skip keys_change_while_messages_flow "$@"
    # All histories of the ring's simulation would take longer still.
    export SRP_SEEDS="${SRP_SEEDS:-5}"
    # qemu-aarch64 lacks the socket option IP_MULTICAST_IF, so this one runs in the part 'mount'.
    set -- --skip multicast_groups_use_interface_of_link "$@"
    for crate in $crates; do
        logged "$crate" env CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=qemu-aarch64 \
            cargo test --locked --target $arm64_triple --lib --package features --package "$crate" -- "$@"
    done
}

part_mount() {
    make_system
    build test --no-run --workspace --test mount --test debian
    build test --no-run --lib --package features --package corosync-client --package corosync-lite
    # The tests of the rings compile a client of libqb. The machine has no compiler, so its 'cc' copies this one.
    aarch64-linux-gnu-gcc -o "$dir/bin/qb_client" corosync-lite/client/tests/qb_client.c \
        -idirafter "$system/usr/include" "$system/usr/lib/aarch64-linux-gnu/libqb.so" -Wl,--allow-shlib-undefined
    printf '#!/bin/sh\nwhile [ "$1" != -o ]; do shift; done\ncp %s "$2"\n' "$dir/bin/qb_client" >"$system/usr/bin/cc"
    chmod +x "$system/usr/bin/cc"
    release=$(apt-cache pkgnames linux-image-6. | grep -E -- "-$kernel\$" | grep -vE 'cloud|-rt-' |
        sort --version-sort | tail -n 1)
    if [ -z "$release" ]; then
        echo "apt has no kernel '$kernel': run 'apt-get update', or choose another with --kernel" >&2
        exit 1
    fi
    release=${release#linux-image-}
    root=$dir/$release log=$dir/$release.log
    unpack_kernel "linux-image-$release:arm64"
    make_initrd "$system/bin/busybox"
    echo "--- Linux $release ($log)"
    echo "cd '$PWD' && PMXCFS_STRESS_SECONDS=30 exec tests/kernels/guest.sh '$dir' arm64 $*" >"$root/job"
    # The machine sees the arm64 system, with the sources and the programs under their paths of this one.
    mkdir -p "$system$PWD" "$system$dir"
    # The cheapest processor to emulate is also that of a Raspberry Pi 5, which has pages of 16 KiB.
    run_machine "$system" ttyAMA0 unshare --mount sh -ec \
        'mount --bind "$1" "$0$1"; mount --bind "$2" "$0$2"; shift 2; exec "$@"' "$system" "$PWD" "$dir" \
        qemu-system-aarch64 -machine virt -cpu cortex-a76
}

# Writes a script that runs an arm64 program on node 3, and an amd64 program on the others.
on_node_3() { # NAME ARM64_COMMAND AMD64_PROGRAM
    printf '#!/bin/sh\n[ "$(uname -n)" != n3 ] || exec qemu-aarch64 %s "$@"\nexec %s "$@"\n' "$2" "$3" >"$dir/bin/$1"
    chmod +x "$dir/bin/$1"
}

part_cluster() {
    make_system
    build build --workspace --bin pmxcfs --bin corosync-lite
    if [ -z "${ARM64_NATIVE:-}" ]; then
        cargo build --locked --workspace --bin pmxcfs --bin corosync-lite --bin guarantees
    fi
    native=${ARM64_NATIVE:-$target/debug}
    on_node_3 mixed-pmxcfs "$dir/bin/pmxcfs" "$native/pmxcfs"
    on_node_3 mixed-corosync-lite "$dir/bin/corosync-lite" "$native/corosync-lite"
    # QEMU prefers any file below this directory to the host's, so it must not have Debian's /etc/corosync.
    mkdir -p "$dir/libraries"
    ln -sf "$system/usr" "$system/lib" "$dir/libraries"
    on_node_3 mixed-corosync "-L $dir/libraries $system/usr/sbin/corosync" "$native/corosync-lite"
    [ $# -gt 0 ] || set -- --faults 6 --only cut,kill-pmxcfs,kill-messaging,kill-all
    for messaging in corosync-lite corosync; do
        logged "cluster-$messaging" env PMXCFS_LAB_SHARED=1 PMXCFS_BIN="$dir/bin/mixed-pmxcfs" \
            COROSYNC_BIN="$dir/bin/mixed-$messaging" "$native/guarantees" --nodes 3 --token 5000 --beat 1000 "$@"
    done
}

for part in $parts; do
    case $part in
        packages) part_packages ;;
        units) part_units "$@" ;;
        mount) part_mount "$@" ;;
        cluster) part_cluster "$@" ;;
    esac
done
conclude
