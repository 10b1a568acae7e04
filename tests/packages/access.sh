# Root logs in with a key after every step, from the released version to the purge and back.
# shellcheck shell=sh # sourced by tests/packages.sh

# ssh_as KEY HOST: the command for a login from n1
ssh_as() {
    echo "ssh -F none -i /root/$1 -o IdentitiesOnly=yes -o BatchMode=yes -o StrictHostKeyChecking=no $2 true"
}
logs_in() { # HOST...
    for name in "$@"; do
        check "root logs in to $name" n1 "timeout 20 $(ssh_as admin "$name")"
    done
}
keys=/root/.ssh/authorized_keys

log "a plain host in a cluster of version $released"
echo old >"$dir/archive"
fresh 1
fresh 2
cp "$dir/$released"/*.deb "$dir/n1/root/root"
cp "$target"/debian/*.deb "$dir/n2/root/root"
check "n1 is a drop-in" n1 'PMXCFS_DROP_IN=1 apt-get -q -y --no-install-recommends install /root/*.deb'
check "n2 is plain" n2 'apt-get -q -y --no-install-recommends install /root/*.deb'
check "the cluster is created" n1 'pvecm create mixed'
join n2 n1
for name in n1 n2; do
    check "$name replaces the keys" $name 'pvecm rotate-keys'
done
check "doctor names the drop-in" n2 'pvecm doctor | grep "TLS key: n1"'
check "the plain host leaves" n2 'pvecm leave --yes'
check "it has no keys" n2 'test -z "$(ls -A /root/.ssh)"'
check "the cluster has only its own" n1 "test \$(grep -c ssh- $keys) = 1"

log "two hosts with version $released, and one with this version"
for number in 1 2 3; do
    fresh "$number"
done
on n1 'for key in admin guest; do ssh-keygen -q -t ed25519 -N "" -C $key -f /root/$key; done'
for name in n1 n2 n3; do
    on n1 'cat /root/admin.pub' | on $name "mkdir -p -m 700 /root/.ssh && cat >$keys"
done
for name in n1 n2; do
    cp "$dir/$released"/*.deb "$dir/$name/root/root"
    check "$name has the released version" $name 'PMXCFS_DROP_IN=1 apt-get -q -y --no-install-recommends install /root/*.deb'
done
on n3 'mkdir -p /etc/cron.d && echo "# of this host" >/etc/cron.d/vzdump'
check "n3 has this version" n3 "$install && test ! -L $keys && test -L /etc/cron.d/vzdump"
logs_in n1 n2 n3
check "the cluster is created" n1 'pvecm create access'
# Each version lets the other one join.
join n3 n1
join n2 n3
logs_in n1 n2 n3

log "upgrade"
upgrade="$update && apt-get -q -y --no-install-recommends upgrade corosync-lite pmxcfs pvecm && \
    test \$(dpkg-query --show corosync-lite pmxcfs pvecm | grep -cF $own_version+) = 3 && test ! -L $keys"
access="($inventory) | grep -e /root -e /etc/ssh -e /etc/cron -e /etc/pmxcfs; \
    stat --format '%a %U:%G' /etc/pve/corosync.conf; ss -Hlnt | awk '{print \$4}' | sort"
on n1 "$access" >"$dir/n1/before"
check "n1 is upgraded" n1 "$upgrade"
await 60 "quorum on n1" n1 "$mounted && $quorate"
on n1 "$access" | diff "$dir/n1/before" - >&2 || fail "the upgrade has changed who has access"
check "n2 is upgraded while /etc/pve is not mounted" n2 \
    "systemctl disable --now pvecm-serve pve-cluster && $upgrade"
logs_in n1 n2 n3
check "its services start again" n2 'systemctl enable --now pve-cluster pvecm-serve'
for name in n1 n2 n3; do
    await 60 "quorum on $name" $name "$mounted && $quorate"
    await 30 "$name declines HA guests" $name 'grep -q maintenance /etc/pve/local/lrm_status'
    check "$name has no policy for services" $name 'test ! -L /usr/sbin/policy-rc.d'
done

log "a key is added on one node, and removed on another"
on n1 'cat /root/guest.pub' | on n2 "cat >>$keys"
for name in n1 n2 n3; do
    await 10 "$name has the key" $name "grep -q ' guest$' $keys"
    check "it works on $name" n1 "$(ssh_as guest $name)"
done
begin=$(date +%s%N)
on n3 "sed -i '/ guest$/d' /etc/pve/priv/authorized_keys"
for name in n1 n2 n3; do
    await 10 "$name has lost the key" $name "! grep -q ' guest$' $keys"
done
echo "   it is gone from all nodes after $((($(date +%s%N) - begin) / 1000000)) ms"
for name in n1 n2 n3; do
    check "it is refused on $name" n1 "$(ssh_as guest $name) 2>&1 | grep 'Permission denied'"
done

log "the file system is frozen, and stopped"
check "pmxcfs is frozen" n2 'pkill -STOP -x pmxcfs'
logs_in n2
on n2 'pkill -CONT -x pmxcfs'
for name in n1 n2 n3; do
    check "pve-cluster is stopped on $name" $name 'systemctl stop pve-cluster && ! findmnt /etc/pve'
done
logs_in n1 n2 n3
for name in n1 n2 n3; do
    check "it starts on $name" $name 'systemctl start pve-cluster'
done
for name in n1 n2 n3; do
    await 60 "quorum on $name" $name "$mounted && $quorate"
done

log "a web server"
as_web='setpriv --reuid www-data --regid www-data --clear-groups'
check "it runs, and can read a key" n3 "systemd-run --unit web --uid www-data --service-type exec sleep 1h && \
    $as_web cat /etc/pve/nodes/n1/pve-ssl.key >/dev/null"
check "doctor warns" n3 'pvecm doctor | grep "^warn *access .*TLS keys.*sleep"'
check "another group keeps it out" n3 "echo 'group = root' >>/etc/pmxcfs.conf && \
    systemctl restart pve-cluster && test -s /etc/pve/nodes/n1/pve-ssl.key && \
    ! $as_web cat /etc/pve/nodes/n1/pve-ssl.key && pvecm doctor | grep '^ok *access .*only root'"
await 60 "quorum on n3" n3 "$mounted && $quorate"

log "leave and purge"
check "n3 leaves" n3 'pvecm leave --yes'
logs_in n1 n2 n3
await 10 "n3 has lost the keys of the others" n3 "! grep root@n1 $keys"
await 10 "n1 has lost the key of n3" n1 "! grep root@n3 $keys"
check "its packages are purged" n3 'apt-get -q -y purge pvecm pmxcfs corosync-lite && ! findmnt /etc/pve'
logs_in n1 n2 n3
check "no link leads into /etc/pve" n3 "test -f $keys && test -z \"\$(find /etc /root -lname '/etc/pve/*')\""
check "its schedule is back" n3 'test "$(cat /etc/cron.d/vzdump)" = "# of this host"'

log "three nodes again"
check "packages install" n3 "$install"
# It still has the cluster's files from before it left.
join n3 n1 'pvecm add --replace-files'
logs_in n1 n2 n3
check "n3 writes" n3 'echo shared >/etc/pve/motd'
for name in n1 n2 n3; do
    await 10 "$name has it" $name 'test "$(cat /etc/pve/motd)" = shared'
    check "$name has the file, and nothing has failed" $name 'test -z "$(systemctl --failed --quiet --plain)"'
done
