# All commands of docs/proxmox.md, on a node with stand-ins for Proxmox VE and a Debian host.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/proxmox.sh

# typed HOST COMMAND [CHECK]: runs a command of the page, whose output is then in /tmp/out
typed() {
    echo "$2" >>"$dir/typed.log"
    check "$1: $2" "$1" "cd /root && { $(echo "$2" | sed s/VMID/100/); } >/tmp/out && ${3:-true}"
}

log "a node of Proxmox VE"
echo old >"$dir/archive"
remove n3
fresh 1
stand_in 9.0.6 "$dir/$released"
stand_in 9.1.6 "$dir/$released"
mkdir -p "$dir/n1/root/root/target/debian"
cp -r "$target/debian/proxmox-ve" "$target"/debian/corosync-lite_*.deb "$dir/n1/root/root/target/debian"
package="./target/debian/proxmox-ve/pmxcfs-pve_*.deb"
check "Corosync and rrdcached install" n1 'echo "APT::Get::Assume-Yes true;" >/etc/apt/apt.conf.d/yes && \
    apt-get -q --no-install-recommends install corosync curl python3 rrdcached && \
    systemctl stop corosync && rm /etc/corosync/corosync.conf'
check "its packages install" n1 'apt-get -q -y install /root/9.0.6/*.deb'
await 20 "the mount" n1 "$mounted && $original"
check "it has a guest" n1 'mkdir -p /etc/pve/nodes/n1/qemu-server && \
    echo "memory: 512" >/etc/pve/nodes/n1/qemu-server/100.conf'

log "pmxcfs-pve"
cp "$dir/$released"/proxmox-ve/*.deb "$dir/n1/root/root"
check "the released version installs" n1 'apt-get -q install /root/*.deb'
typed n1 "apt install $package" 'dpkg-query --show pmxcfs-pve | grep -F '"$own_version+"
await 20 "the mount" n1 "$mounted && $ours"
check "it serves the same files, and no package is missing" n1 "$data && $settled"
check "pve-cluster is upgraded" n1 'apt-get -q -y install /root/9.1.6/*.deb'
await 20 "the mount" n1 "$mounted && $ours"
check "pmxcfs-pve stays in place" n1 "$data && $settled && grep -q 9.1.6 /usr/share/perl5/PVE/Cluster.pm"
check "it is reinstalled" n1 "cd /root && apt-get -q --reinstall install $package"
await 20 "the mount" n1 "$mounted && $ours"
poweroff n1 60
boot n1
await 60 "the mount after a reboot" n1 "$mounted && $ours && $data"

log "options"
check "a bad one is only a warning" n1 "echo 'threads = many' >/etc/pmxcfs.conf && \
    systemctl restart pve-cluster && $mounted && journalctl --sync && \
    journalctl -u pve-cluster | grep 'line 1 of .* is ignored'"
typed n1 "echo 'metrics = 127.0.0.1:9105' >> /etc/pmxcfs.conf"
typed n1 "systemctl restart pve-cluster" "$mounted && $ours && ss -ltn | grep 127.0.0.1:9105"

log "a cluster with a Debian host"
fresh 2
check "packages install" n2 "$install && pvecm create mixed && \
    apt-get -q -y --no-install-recommends install corosync </dev/null"
echo "pvecm add" >>"$dir/typed.log"
join n1 n2 "pvecm-rs add --import-guests"
typed n1 "pvecm status" 'grep "Quorate: *Yes" /tmp/out'
typed n1 "pvecm nodes" 'grep n2 /tmp/out'
typed n2 "pvecm updatecerts"
check "only the Debian host declines HA guests" n1 \
    'grep maintenance /etc/pve/nodes/n2/lrm_status && test ! -e /etc/pve/nodes/n1/lrm_status'
typed n1 "pvecm-rs doctor" 'grep " 0 failures" /tmp/out'
typed n1 "pvecm-rs status"
typed n1 "pvecm-rs leave --dry-run" 'grep "pvecm-rs delnode n1" /tmp/out'
typed n1 "pvecm-rs link set-priority 0 5"
typed n1 "pvecm-rs node set-address n1 ${network}1 --dry-run"
typed n1 "pvecm nextid" 'grep -x 101 /tmp/out'
typed n1 "pvecm mtunnel --get_migration_ip --migration_network 10.0.0.0/24" "grep ${network}1 /tmp/out"

log "statistics"
on n1 'systemctl start pvestatd'
await 30 "the file of the guest" n1 'test -s /var/lib/rrdcached/db/pve-vm-9.0/100'
typed n1 "journalctl -u pve-cluster" '! grep -E "rrd|samples|statistics" /tmp/out'
typed n1 "grep VMID /etc/pve/.rrd"
typed n1 "systemctl status pvestatd"
typed n1 "systemctl status rrdcached"
typed n1 "ls -l /var/lib/rrdcached/db/*/VMID"
typed n1 "date"

log "a guest moves"
typed n1 "mv /etc/pve/nodes/n1/qemu-server/100.conf /etc/pve/nodes/n2/qemu-server/"
await 10 "it moves back" n2 'mv /etc/pve/nodes/n2/qemu-server/100.conf /etc/pve/nodes/n1/qemu-server/'

log "the web page"
page="curl -sf --cacert /etc/pve/pve-root-ca.pem https://${network}1:8016"
check "it is off by default" n1 '! systemctl is-enabled pvecm-rs-page && ! ss -ltn | grep :8016'
typed n1 "systemctl enable --now pvecm-rs-page" "$page/ | grep -i '<html'"
check "root logs in, and sees the cluster" n1 "$page/api2/json/pvecm/status -b PVEAuthCookie=\$( \
    $page/api2/json/access/ticket -d username=root@pam -d password=$password \
    | sed 's/.*\"ticket\":\"\([^\"]*\)\".*/\1/') | grep 'All 2 nodes of mixed online'"

log "the node of Proxmox VE switches to corosync-lite"
# The watchdog of HA resets a node after 60 s without quorum.
switch() { # COMMAND PROGRAM
    begin=$(date +%s%N)
    typed n1 "$1" "pgrep -x $2 && test \$(pgrep -c '^corosync') = 1"
    await 30 "a write" n1 'date >/etc/pve/switched && pvecm status | grep "^Nodes: *2"'
    echo "   it writes again $((($(date +%s%N) - begin) / 1000000)) ms after the command was typed"
}
to_lite="corosync-lite --test && systemctl disable --now corosync && systemctl enable --now corosync-lite"
typed n1 "apt install ./target/debian/corosync-lite_*.deb" 'pgrep -x corosync && ! pgrep -x corosync-lite'
switch "$to_lite" corosync-lite
typed n1 "corosync-lite status" 'grep "^Quorum: *yes" /tmp/out'
check "Corosync's tools work, which Proxmox VE's pvecm runs" n1 'corosync-quorumtool -siH && corosync-cfgtool -R'
mkdir "$dir/n1/tree"
dpkg-deb --raw-extract "$(ls "$base"/var/cache/apt/archives/corosync_*.deb)" "$dir/n1/tree"
sed -i 's/^Version: .*/&+pve1/' "$dir/n1/tree/DEBIAN/control"
dpkg-deb --root-owner-group -Znone --build "$dir/n1/tree" "$dir/n1/root/root/corosync.deb" >/dev/null
rm -r "$dir/n1/tree"
check "an upgrade of the package corosync restarts nothing" n1 "pgrep -x corosync-lite >/tmp/pid && \
    apt-get -q install /root/corosync.deb && dpkg-query --show corosync | grep pve1 && \
    pgrep -x corosync-lite | grep -q -x -f /tmp/pid && ! pgrep -x corosync && $quorate && $settled"
check "Proxmox VE's commands restart it by its usual name" n1 'systemctl restart corosync pve-cluster && \
    ! pgrep -x corosync-lite | grep -q -x -f /tmp/pid && ! pgrep -x corosync'
await 60 "quorum" n1 "$quorate"
switch "systemctl disable --now corosync-lite && systemctl enable --now corosync" corosync
switch "$to_lite" corosync-lite

log "it returns after a change that it has missed"
poweroff n1 60
await 60 "the loss of quorum" n2 "! $quorate"
await 30 "the link to go down" n2 'pvecm quorum --force-local --dry-run'
check "the other node changes corosync.conf" n2 'pvecm quorum --force-local --yes && \
    sed "s/config_version: .*/config_version: 99/" /etc/pve/corosync.conf >/tmp/conf && \
    cp /tmp/conf /etc/pve/corosync.conf'
# Until then, n1 could join the ring with its old file.
await 30 "the reload" n2 "corosync-lite status --json | grep -E '\"config_version\": ?99'"
boot n1
await 120 "quorum with the new file" n1 "$quorate && grep 'config_version: 99' /etc/corosync/corosync.conf"
check "it runs corosync-lite after the reboot" n1 'pgrep -x corosync-lite && ! pgrep -x corosync'
check "its service has fetched that" n1 'journalctl -u pvecm-rs-catch-up | grep "take from .n2."'

log "a daemon that aborts is restarted"
main_pid="systemctl show --property=MainPID --value pve-cluster"
check "systemd has no watchdog for it" n1 'systemctl show --property=WatchdogUSec pve-cluster | grep -x WatchdogUSec=0'
check "it aborts" n1 "$main_pid >/tmp/pid && kill -ABRT \"\$(cat /tmp/pid)\""
await 120 "it runs again" n1 "systemctl is-active pve-cluster && ! $main_pid | grep -q -x -f /tmp/pid"
await 60 "quorum" n1 "$mounted && $quorate"
await 60 "quorum" n2 "$quorate"
check "the Debian host leaves, with the help of pvecm-rs" n2 'pvecm leave --yes'
check "nothing has failed there" n2 'test -z "$(systemctl --failed --quiet --plain)"'
await 30 "nothing is left of it" n1 "$quorate && test ! -e /etc/pve/nodes/n2"

log "back to the original"
typed n1 "apt remove pmxcfs-pve" 'test ! -e /usr/bin/pvecm-rs && \
    test "$(systemctl show --property=Type --value pve-cluster)" = forking'
await 20 "the mount" n1 "$mounted && $original"
check "the original serves the same files" n1 "$data && $settled"
await 30 "quorum of the original on corosync-lite" n1 "$quorate && pgrep -x corosync-lite"
typed n1 "apt remove corosync-lite" 'pgrep -x corosync && systemctl is-enabled corosync'
await 30 "quorum on Corosync" n1 "$quorate"
check "nothing is left of the diversion" n1 'test -z "$(dpkg-divert --list "*pmxcfs*")" && \
    ! ls /usr/bin/pmxcfs.* /usr/share/man/man8/pmxcfs.8.gz.* && zcat /usr/share/man/man8/pmxcfs.8.gz | grep -q 9.1.6'
check "a purge leaves no link to a unit" n1 'apt-get -q -y purge pmxcfs-pve corosync-lite && \
    ! find /etc/systemd -xtype l | grep -E "pve|pmxcfs|corosync"'
check "the original still runs" n1 "$mounted && $original && $data"
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'

# Commands are the lines of blocks, and the texts in backticks that start with a program.
{
    sed -n 's/^    //p' docs/proxmox.md
    grep -oE '`(date|(apt|corosync-lite|grep|journalctl|ls|mv|pvecm|pvecm-rs|systemctl) [^`]*)`' docs/proxmox.md | tr -d '`'
} | grep -v -e '^pvecm verifyapi' -e '^tests/proxmox/' | while read -r command; do
    grep -qF -- "$command" "$dir/typed.log" || fail "a command of docs/proxmox.md was not run: $command"
done
