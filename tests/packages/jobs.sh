# pmxcfs lock on three hosts: the recipes of docs/locks.md, a restart of the daemon, and shutdowns.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh

log "jobs"
echo old >"$dir/archive"
for number in 1 2 3; do
    fresh $number
done
check "n1 has the packages" n1 "$install"
check "n2 has the packages" n2 "$install"
check "n3 has them with Corosync" n3 \
    "$update && apt-get -q -y --no-install-recommends install corosync
    systemctl stop corosync && rm /etc/corosync/corosync.conf &&
    PMXCFS_DROP_IN=1 apt-get -q -y --no-install-recommends install pvecm"
check "the unit is valid" n1 'systemd-analyze verify --man=no pmxcfs-locks.service'
check "the cluster is created" n1 'pvecm create jobs && pvecm wait-quorum --timeout 60'
join n2 n1
join n3 n1
await 60 "quorum with Corosync" n3 "$quorate && pgrep -x corosync"

log "a nightly job"
on n1 'cat >/root/backup' <<END
#!/bin/sh
echo "\$(hostname) begins" >>/etc/pve/runs
grep -q ends /etc/pve/runs || { systemctl restart pve-cluster && pvecm wait-quorum --timeout 60; }
$(seq --format '# Line %g is more than a shell reads at once.' 999)
echo "\$0 ends" >>/etc/pve/runs
END
for name in n1 n2 n3; do
    check "$name shares scripts" $name "set -e; $(recipe_block locks.md 'Share scripts' 1)"
done
check "the script is deployed" n1 "set -e; cd /root; $(recipe_block locks.md 'Share scripts' 2)"
for name in n1 n2 n3; do
    check "$name has the timer" $name "set -e; $(recipe locks.md 'A nightly job')
        systemctl is-active backup.timer"
done
night=$(date --utc --date '10 seconds' '+%F %T UTC')
for name in n1 n2 n3; do
    on $name "sed -i 's/^OnCalendar=.*/OnCalendar=$night\nAccuracySec=1/' /etc/systemd/system/backup.timer
        systemctl daemon-reload && systemctl restart backup.timer"
done
for name in n1 n2 n3; do
    await 120 "the job has ended on $name" $name 'journalctl -u backup.service | grep "Deactivated successfully"'
done
check "the run with the restart has come to its end, and one more has followed" n2 \
    'test "$(cut -d" " -f2 /etc/pve/runs | xargs)" = "begins ends begins ends" && grep -x "/opt/scripts/backup ends" /etc/pve/runs'
check "a script in the mount also outlasts a restart" n1 'pmxcfs access set mounted root 0700 && cp /root/backup /etc/pve/mounted &&
    rm /etc/pve/runs && pmxcfs lock mounted -- /etc/pve/mounted/backup && grep -x "/etc/pve/mounted/backup ends" /etc/pve/runs'
check "work in the background keeps the lock" n1 \
    'pmxcfs lock late -- sh -c "(sleep 1; test -d /etc/pve/priv/lock/late && touch /run/late) &" && test -e /run/late'

for name in n2 n3; do
    log "a shutdown of $name, which holds a lock"
    # It takes longer to stop than the messaging daemon does.
    on $name 'cat >/root/slow' <<'END'
trap 'sleep 5; exit' TERM
touch /run/begun
sleep 600 &
wait
END
    on $name 'systemd-run --quiet -p After=pve-cluster.service -p KillMode=mixed pmxcfs lock slow -- sh /root/slow'
    await 30 "the job" $name 'test -e /run/begun'
    check "n1 lists the holder" n1 "pmxcfs locks | grep '^slow  *$name '"
    poweroff $name 60
    check "the lock is free" n1 'pmxcfs lock --nonblock slow -- true'
    boot $name
    await 120 "$name is back" $name "$quorate"
done
check "a restart of the daemons does not wait for jobs" n1 \
    'pmxcfs lock restart -- timeout 25 systemctl restart corosync pve-cluster'
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'
