# A daemon that is paused or waits for a disk keeps running, and one that is deadlocked is restarted.
# shellcheck shell=sh # sourced by tests/packages.sh

log "daemons that can be made to hang"
echo old >"$dir/archive"
remove n2
remove n3
fresh 1
cc -shared -fPIC -o "$dir/n1/root/usr/lib/hang.so" tests/packages/hang.c
check "packages install" n1 "$install"
for unit in corosync-lite pve-cluster; do
    # The daemons also turn off a watchdog that a unit asks for.
    on n1 "mkdir -p /etc/systemd/system/$unit.service.d && cat >/etc/systemd/system/$unit.service.d/hang.conf" <<END
[Service]
Environment=LD_PRELOAD=/usr/lib/hang.so
WatchdogSec=10
END
done
check "the cluster is created" n1 'systemctl daemon-reload && pvecm create watched'
await 30 "quorum of one" n1 "$quorate"

for daemon in corosync-lite:corosync-lite pve-cluster:cluster; do
    unit=${daemon%:*} thread=${daemon#*:}
    main_pid="systemctl show --property=MainPID --value $unit"
    # Neither daemon may end because of the other one.
    both='systemctl show --property=MainPID --value corosync-lite pve-cluster'
    unchanged="$both | cmp - /tmp/pids"
    on n1 "$both >/tmp/pids"

    log "systemd's watchdog for $unit"
    check "it was on at the start" n1 "grep -zx WATCHDOG_USEC=10000000 /proc/\$($main_pid)/environ"
    check "it is off, also after a reload" n1 \
        "systemctl daemon-reload && systemctl show --property=WatchdogUSec $unit | grep -x WatchdogUSec=0"

    log "$unit is paused for 30 s"
    check "it is paused" n1 "kill -STOP \"\$($main_pid)\""
    if [ "$unit" = corosync-lite ]; then
        check "doctor says that it hangs" n1 'pvecm doctor >/tmp/said; grep "^FAIL *quorum .*hangs" /tmp/said'
    fi
    sleep 30
    check "it resumes" n1 "$unchanged && kill -CONT \"\$($main_pid)\""
    await 30 "a change" n1 'echo paused >/etc/pve/file'

    log "its main loop waits as for a disk, for 30 s"
    on n1 "touch /run/disk-$thread"
    await 10 "the wait" n1 "ps -L -o state=,comm= -p \$($main_pid) | grep -x 'D $thread'"
    sleep 30
    await 30 "a change" n1 'echo waited >/etc/pve/file'
    check "both daemons have kept running" n1 "$unchanged"

    log "its main loop is deadlocked"
    begin=$(date +%s)
    on n1 "touch /run/deadlock-$thread"
    await 120 "$unit is running again" n1 "systemctl is-active $unit && ! $unchanged"
    check "it has aborted and was restarted, within $(($(date +%s) - begin)) s" n1 \
        "journalctl --unit $unit --priority err | grep 'deadlock: the main loop'"
    await 30 "a change" n1 "$mounted && $quorate && echo restarted >/etc/pve/file"
    check "the other daemon has kept running" n1 "$both | grep . | grep -x -f /tmp/pids"
done
