# The README from the top: the demo, and then the installation on the same host.
# shellcheck shell=sh # sourced by tests/packages.sh

log "the demo, then the installation"
echo old >"$dir/archive"
remove n2
remove n3
fresh 1
source=$dir/n1/root/source
mkdir -p "$source/target/debug"
cp --parents Cargo.toml tests/demo.sh tests/scripts/setup.sh tests/scripts/hosts.sh "$source"
cp "$target/debug/lab" "$source/target/debug"
# The host has no compiler, so the demo gets the programs of the packages.
check "the programs are built" n1 'for deb in /packages/*.deb; do dpkg-deb --extract "$deb" /source/built; done && \
    cp /source/built/usr/bin/* /source/target/debug && mkdir /source/bin && \
    printf "#!/bin/sh\necho rustc 2.0.0\n" >/source/bin/rustc && chmod +x /source/bin/rustc && \
    ln /source/bin/rustc /source/bin/cargo && ln /source/bin/rustc /source/bin/cc'
check "the demo runs" n1 'rm /etc/apt/sources.list.d/packages.list && mount -t tmpfs none /var/tmp && \
    PATH=/source/bin:$PATH /source/tests/demo.sh'
check "it has left no Corosync behind" n1 'test ! -e /usr/sbin/corosync && test ! -e /etc/corosync'
check "packages install" n1 'apt-get -q -y --no-install-recommends install /packages/*.deb'
check "the host is plain" n1 'test -e /etc/pmxcfs.plain && test "$(stat --format %G /etc/pve)" = root'
check "the cluster is created" n1 "$mounted && pvecm create lab"
await 30 "quorum of one" n1 "$quorate && pgrep -x corosync-lite"
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'
