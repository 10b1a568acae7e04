# The programs without packages, as 'cargo install' leaves them.
# shellcheck shell=sh # sourced by tests/packages.sh

log "without packages"
echo old >"$dir/archive"
remove n2
remove n3
fresh 1
cp -r systemd "$dir/n1/root/root"
check "only the programs are there" n1 'for deb in /packages/*.deb; do dpkg-deb --extract "$deb" /root/built; done'
check "pvecm says how to get the units" n1 \
    '/root/built/usr/bin/pvecm create plain 2>&1 | grep systemd/install.sh && test ! -e /etc/corosync'
check "the script installs them" n1 '/root/systemd/install.sh --drop-in /root/built/usr/bin'
check "the cluster is created" n1 'pvecm create plain'
await 30 "quorum of one" n1 "$quorate && pgrep -x corosync-lite"
check "the script can run again" n1 '/root/systemd/install.sh /root/built/usr/bin && test ! -e /etc/pmxcfs.plain'
await 30 "quorum of one" n1 "$quorate && systemctl is-active pvecm-serve"
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'
refuse "--plain does not pass a drop-in off as plain" n1 '/root/systemd/install.sh --plain /root/built/usr/bin'

fresh 1
cp -r systemd "$dir/n1/root/root"
check "the script installs a plain host" n1 'for deb in /packages/*.deb; do dpkg-deb --extract "$deb" /root/built; done && \
    /root/systemd/install.sh /root/built/usr/bin && ! systemctl is-active pvecm-serve'
check "its cluster needs no SSH key" n1 'pvecm create plain && pvecm login && test ! -e /root/.ssh/id_rsa'
