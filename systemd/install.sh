#!/bin/sh
# Installs the programs without packages, with their units, and starts the services. Requires root.
# systemd/install.sh [--drop-in | --plain] DIRECTORY
#   --drop-in  as on Proxmox VE: share root's SSH keys, let www-data read /etc/pve, take root's password on port 8006
#   --plain    none of that; the default of a new installation, while an upgrade keeps the host's kind
#   DIRECTORY  has pmxcfs, pvecm and corosync-lite: target/release, or ~/.cargo/bin
set -eu
kind=""
case "${1:-}" in
    --drop-in | --plain) kind=$1; shift ;;
esac
if [ $# != 1 ] || [ ! -d "$1" ]; then
    sed -n '2,6s/^# //p' "$0" >&2
    exit 64
fi
here=$(dirname "$0")
units=/etc/systemd/system
switch=/etc/pmxcfs.plain
fail() {
    echo "$*" >&2
    exit 1
}

[ "$(id -u)" = 0 ] || fail "run this script as root"
for program in corosync-lite pmxcfs pvecm; do
    [ -x "$1/$program" ] || fail "'$1/$program' not found: build all three programs first"
    if owner=$(dpkg-query --search "/usr/bin/$program" 2>/dev/null); then
        fail "a package has installed this program ($owner): use systemd/packages/build.sh instead"
    fi
done
if [ -x /usr/sbin/corosync ] && [ ! -L $units/corosync.service ] && systemctl --quiet is-active corosync; then
    fail "Corosync is running: run 'systemctl disable --now corosync' first"
fi
case $kind in
    --drop-in)
        [ ! -e $switch ] || fail "this host is plain: install without --drop-in, then run 'pvecm plain off'"
        export PMXCFS_DROP_IN=1
        ;;
    --plain) export PMXCFS_DROP_IN=0 ;;
esac
sh "$here/packages/pmxcfs/preinst" install
if [ "$kind" = --plain ] && [ ! -e $switch ]; then
    fail "this is a drop-in host: install without --plain, then run 'pvecm plain on'"
fi

install -m 755 "$1/corosync-lite" "$1/pmxcfs" "$1/pvecm" /usr/bin
for unit in "$here"/*.service "$here"/*.timer; do
    case "$unit" in
        */pvecm-rs-*) ;; # for Proxmox VE
        *) install -m 644 "$unit" $units ;;
    esac
done
for check in "$here"/checks/*.conf; do
    install -D -m 644 "$check" "$units/pmxcfs-check@$(basename "$check" .conf).service.d/10-check.conf"
done
for probe in "$here"/probes/*.conf; do
    install -D -m 644 "$probe" "$units/pmxcfs-probe@$(basename "$probe" .conf).service.d/10-probe.conf"
done
install -D -m 755 -t /usr/share/pmxcfs "$here"/scripts/*
/usr/share/pmxcfs/etckeeper --install || echo "Cannot keep etckeeper out of /etc/pve: see the error above." >&2
install -D -m 644 "$here/checks/named.conf" $units/pmxcfs-check@bind9.service.d/10-check.conf
# The name by which pvecm and other units know it.
ln -sf corosync-lite.service $units/corosync.service
[ -e /etc/pam.d/proxmox-ve-auth ] || install -m 644 "$here/packages/pvecm/pam" /etc/pam.d/proxmox-ve-auth
install -D -m 644 "$here/packages/pvecm/tmpfiles.conf" /etc/tmpfiles.d/pvecm.conf
systemd-tmpfiles --create pvecm.conf
systemctl daemon-reload
set -- pve-cluster corosync-lite pve-cluster-backup.timer pvecm-ssh-keys pvecm-serve
systemctl --quiet enable pve-guests "$@"
# A C daemon keeps no record that this node is up to date, so this copy tells the next one.
timeout 5 cp /etc/pve/.members /run/pve-cluster/last-members 2>/dev/null || true
systemctl restart "$@"
if [ -e $switch ]; then
    echo "/etc/pve is mounted. Next, run 'pvecm create NAME' or 'pvecm add'."
else
    echo "/etc/pve is mounted. Next, run 'pvecm create NAME' or 'pvecm add ADDRESS'."
fi
