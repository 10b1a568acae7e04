# 'apt full-upgrade' passes within the tested major release of Proxmox VE, and stops before the next one.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/proxmox.sh

major=$(sed -n 's/^pub const TESTED_PROXMOX_VE: &str = "\([0-9]*\)\..*/\1/p' pmxcfs/core/src/tested.rs)
first=$major.0.0 minor=$major.99.0 beta=$((major + 1)).0.0~1 next=$((major + 1)).0.1

# Makes the packages in this directory of n1 the only ones that its apt knows.
offer() { # VERSION
    (cd "$dir/n1/root/root/$1" && dpkg-scanpackages . >Packages 2>/dev/null)
    on n1 "echo 'deb [trusted=yes] file:/root/$1 ./' >/etc/apt/sources.list && apt-get -q update" >/dev/null 2>&1
}

has_version() { # VERSION
    echo "$settled && test \$(dpkg-query --show proxmox-ve pve-manager pve-cluster | grep -cF $1) = 3"
}

log "a node of Proxmox VE $first, with a closed directory"
echo old >"$dir/archive"
fresh 1
for each in "$first" "$minor" "$beta" "$next"; do
    stand_in "$each" "$target/debian"
done
cp "$target"/debian/proxmox-ve/*.deb "$dir/n1/root/root"
check "its packages install" n1 "apt-get -q -y --no-install-recommends install corosync e2fsprogs && \
    systemctl stop corosync && rm /etc/corosync/corosync.conf && apt-get -q -y install /root/$first/*.deb && \
    rm /etc/apt/sources.list.d/*"
check "pmxcfs-pve installs" n1 'apt-get -q -y install /root/*.deb'
await 20 "the mount" n1 "$mounted && $ours"
as_web='setpriv --reuid www-data --regid www-data --clear-groups'
guest=/etc/pve/nodes/n1/qemu-server/100.conf
closed="$as_web cat $guest && $as_web cat /etc/pve/app/secret 2>&1 | grep 'Permission denied'"
check "www-data cannot read the directory" n1 "mkdir -p ${guest%/*} /etc/pve/app && echo 'memory: 512' >$guest && \
    echo secret >/etc/pve/app/secret && pmxcfs access set app root 0600 && $closed"

log "a minor upgrade"
offer "$minor"
check "it passes" n1 "apt -y full-upgrade && $(has_version "$minor")"
await 20 "the mount" n1 "$mounted && $ours"
check "the directory stays closed" n1 "$data && $closed"

log "a major upgrade"
state='dpkg-query --list && cat /run/pve-cluster.pid'
on n1 "($state) >/root/before"
for each in "$beta" "$next"; do
    offer "$each"
    for command in "apt -y full-upgrade" "apt-get -y install pve-cluster pmxcfs-pve-"; do
        check "'$command' stops before $each" n1 "! $command >/tmp/out 2>&1 && \
            grep -F 'not tested with pve-cluster $each' /tmp/out"
    done
done
check "no package has changed, and the daemon still runs" n1 "($state) | diff /root/before - && $mounted && $ours"
check "the directory stays closed" n1 "$data && $closed"

log "the admin follows the advice"
check "the rules are listed" n1 'pmxcfs access | grep app'
check "pmxcfs-pve is removed" n1 'mkdir -p /etc/pve/priv && mv /etc/pve/app/secret /etc/pve/priv && \
    apt -y remove pmxcfs-pve'
check "the upgrade passes" n1 "apt -y full-upgrade && $(has_version "$next")"
await 20 "the mount" n1 "$mounted && $original && $data"
check "pmxcfs-pve does not install there" n1 "! apt-get -q -y install /root/*.deb >/tmp/out 2>&1 && \
    grep -F 'not tested with pve-cluster $next' /tmp/out"
check "the original still runs" n1 "$(has_version "$next") && $mounted && $original && $data && \
    test -z \"\$(dpkg-divert --list '*pmxcfs*')\" && test -x /usr/bin/pmxcfs"
check "a purge leaves nothing in apt's settings" n1 'apt-get -q -y purge pmxcfs-pve && ! grep -r pmxcfs /etc/apt'
