# The emulated machine of tests/kernels.sh and tests/arm64.sh. $root is the directory of an unpacked kernel package,
# and $release its version.
# shellcheck shell=sh disable=SC2154 # sourced, and those scripts set the variables

machine="" failed=""
trap '[ -z "$machine" ] || kill -KILL "$machine"' EXIT
trap 'exit 1' HUP INT TERM

# Downloads and unpacks a package as that directory, unless it is there.
unpack_kernel() { # PACKAGE
    [ ! -d "$root" ] || return 0
    mkdir -p "$root.new"
    (cd "$root.new" && apt-get download "$1" && dpkg-deb --extract ./*.deb . && rm ./*.deb)
    [ -e "$root.new/lib" ] || ln -s usr/lib "$root.new/lib"
    depmod --basedir "$root.new" "$release"
    mv "$root.new" "$root"
}

# Makes the file system that the kernel starts with.
make_initrd() { # BUSYBOX
    rm -rf "$root/start"
    mkdir "$root/start"
    cp "$1" tests/kernels/init "$root/start"
    modprobe --dirname "$root" --set-version "$release" --show-depends --all virtio_pci 9pnet_virtio 9p overlay |
        awk '$1 == "insmod" && !seen[$2]++ { printf "%02d %s\n", ++count, $2 }' |
        while read -r order module; do xzcat --force "$module" >"$root/start/$order.ko"; done
    (cd "$root/start" && find . | cpio --quiet --create --format newc) >"$root/initrd"
}

# Boots on the files of a directory, runs $root/job, and cuts the power when that has its verdict in $log.
run_machine() { # FILES CONSOLE QEMU...
    files=$1 console=$2; shift 2
    : >"$log"
    "$@" -nodefaults -nic none -display none -no-reboot -accel tcg -smp 2 -m 4G \
        -serial "file:$log" -kernel "$root/boot/vmlinuz-$release" -initrd "$root/initrd" \
        -append "console=$console quiet panic=-1 mitigations=off kernel_root=$root" \
        -virtfs "local,path=$files,mount_tag=host,security_model=none,readonly=on,multidevs=remap" &
    machine=$!
    tail -n +1 --pid "$machine" --follow "$log" | {
        grep -aqE '^verdict: ' || :
        kill -KILL "$machine" 2>/dev/null || :
    }
    wait "$machine" 2>/dev/null || :
    machine=""
    grep -aE '^(test result|checked|verdict)' "$log" || :
    grep -aq '^verdict: passed' "$log" || failed="$failed $log"
}

conclude() {
    if [ -n "$failed" ]; then
        echo "failed; see:$failed" >&2
        exit 1
    fi
    echo "all passed"
}
