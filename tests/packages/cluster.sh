# A cluster of two hosts: start, join, crashes, loss of quorum, reboots, upgrade, removal.
# shellcheck shell=sh # sourced by tests/packages.sh

log "install on a new host"
boot n1
await 60 "n1 is up" n1 'systemctl is-active --quiet multi-user.target'
mkdir "$dir/n1/root/source"
cp --parents Cargo.toml tests/scripts/setup.sh systemd/packages/build.sh "$dir/n1/root/source"
check "with Debian's default Rust, the build first says how to get another" n1 \
    'printf "#!/bin/sh\necho rustc 1.63.0\n" >/usr/bin/rustc && chmod +x /usr/bin/rustc && ln /usr/bin/rustc /usr/bin/cargo && \
    setpriv --reuid nobody /source/systemd/packages/build.sh 2>&1 | grep -E "apt install rustc-web|^run: .*rustup"'
check "packages install" n1 "$install"
await 20 "the mount" n1 "$mounted"
check "the file system is mounted, standalone and writable" n1 \
    "systemctl is-active pve-cluster && $quorate && echo x >/etc/pve/x"
await 20 "the helper that aborts the mount of a killed daemon" n1 'pgrep -f "fuse-abor[t]$"'
check "the API service runs" n1 'systemctl is-active pvecm-serve'
await 20 "port 8006" n1 'ss --listening --tcp --numeric | grep -q :8006'
check "units are enabled" n1 'systemctl is-enabled corosync-lite pve-cluster pvecm-serve pve-guests'
check "installed files have checksums" n1 'test -z "$(dpkg --verify corosync-lite pmxcfs pvecm)" && \
    grep -q usr/bin/pvecm /var/lib/dpkg/info/pvecm.md5sums'
check "corosync-lite waits for a configuration" n1 'test "$(systemctl is-active corosync-lite)" = inactive'
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'
check "units are valid" n1 'cd /usr/lib/systemd/system && systemd-analyze verify --man=no \
    corosync-lite.service pve-cluster.service pvecm-serve.service pvecm-ssh-keys.service pve-guests.service \
    pvecm-metrics.service pmxcfs-watch@x.service pmxcfs-check@x.service pmxcfs-probe@x.service pmxcfs-shares.service \
    pmxcfs-reports.service'
on n1 'systemd-analyze --no-pager security corosync-lite pve-cluster pvecm-serve pve-guests' 2>/dev/null \
    | grep 'Overall' || true
check "directory for runtime files" n1 'test "$(stat --format "%a %U %G" /run/pve)" = "750 root www-data"'
check "programs have man pages and completions" n1 'test -e /usr/share/man/man1/pvecm.1.gz \
    -a -e /usr/share/man/man8/pmxcfs.8.gz -a -e /usr/share/bash-completion/completions/pvecm'

log "a one-node cluster, and a second node over HTTPS"
printf '[Unit]\nRequires=pve-cluster.service\nAfter=pve-cluster.service\n[Service]\nExecStart=sleep infinity\n' \
    | on n1 'cat >/run/systemd/system/needy.service'
check "a unit requires the mount" n1 'systemctl daemon-reload && systemctl start needy'
check "the cluster is created" n1 'pvecm create trial --permit-root-login'
await 30 "the unit that requires the mount" n1 'systemctl is-active needy'
on n1 'systemctl stop needy'
await 30 "quorum of one" n1 "systemctl is-active --quiet corosync-lite && $quorate"
check "the unit name 'corosync' refers to corosync-lite" n1 \
    'test "$(systemctl show --property=Id --value corosync)" = corosync-lite.service'
boot n2
await 60 "n2 is up" n2 'systemctl is-active --quiet multi-user.target'
check "packages install" n2 "$install"
check "its SSH server is started by connections" n2 'systemctl disable --now ssh && systemctl enable --now ssh.socket'
fingerprint=$(on n1 'pvecm join-info' | sed -n 's/.*"pve_fp": *"\([^"]*\)".*/\1/p' | head -n 1)
cat >"$dir/expected.log" <<END
    root@n2:~# pvecm add n1
    ...
    Please enter superuser (root) password for 'n1': ...
    X509 SHA256 key fingerprint is $fingerprint.
    Are you sure you want to continue connecting (yes/no)? yes
    ...
    successfully added node 'n2' to cluster.
    ...
END
: >"$dir/join.log"
PASSWORD=$password python3 tests/packages/typed.py "$dir/expected.log" 1 "$(cat "$dir/n2/init")" "$dir/join.log" \
    || fail "it joins with root's password"
await 60 "quorum on n2" n2 "$quorate"
check "n2 writes" n2 'echo of-n2 >/etc/pve/y'
await 10 "n1 has it" n1 'test "$(cat /etc/pve/y)" = of-n2 && test "$(cat /etc/pve/x)" = x'
await 60 "the API service is running again on n2" n2 'systemctl is-active pvecm-serve'
check "n1 logs in to n2" n1 'ssh -o BatchMode=yes -o HostKeyAlias=n2 \
    -o UserKnownHostsFile=/etc/pve/nodes/n2/ssh_known_hosts n2 hostname | grep -x n2'

check "a VMID is reserved by one node only" n1 'test "$(pvecm nextid --reserve)" = 100'
await 10 "n2 gets the next one" n2 'test "$(pvecm nextid)" = 101 && test "$(pvecm nextid --reserve)" = 101'
check "the migration address is in the configured network" n2 \
    'echo "migration: network=10.0.0.0/24" >/etc/pve/datacenter.cfg && \
    test "$(pvecm mtunnel --get_migration_ip)" = "ip: '"'${network}2'"'"'

log "suggested fixes that need systemd"
check "pmxcfs tells a host without a name how to set it" n2 ': >/etc/hostname && \
    perl -e "my \$name = q(); syscall(170, \$name, 0)" && \
    ! systemctl restart pve-cluster && journalctl --unit pve-cluster | grep "hostnamectl set-hostname NAME"'
check "it starts with that name" n2 'hostnamectl set-hostname n2 && systemctl restart pve-cluster'
await 30 "quorum on n2" n2 "$mounted && $quorate"
# The hosts share the clock of this machine, so only the API service of n2 has a wrong one.
drop_in=/etc/systemd/system/pvecm-serve.service.d/clock.conf
check "the clock of n2 is an hour ahead" n2 "apt-get -q -y --no-install-recommends install faketime && \
    mkdir -p $(dirname "$drop_in") && printf '[Service]\nEnvironment=%s FAKETIME=+1h\n' \
    LD_PRELOAD=\$(dpkg --listfiles libfaketime | grep 'libfaketime.so') >$drop_in && \
    systemctl daemon-reload && systemctl restart pvecm-serve"
await 30 "doctor reports it" n1 'pvecm doctor | grep -A 1 "n2: its clock is 3[56]..\.. s ahead" | grep "install chrony"'
check "chrony shows its state" n2 'apt-get -q -y --no-install-recommends install chrony && \
    { chronyc tracking || { chronyd -x && chronyc tracking; }; }'
check "the clock of n2 is synchronized" n2 "rm $drop_in && systemctl daemon-reload && systemctl restart pvecm-serve"
await 30 "doctor finds it well" n1 'pvecm doctor | grep "ok *time *n2: its clock is synchronized"'

log "killed services are restarted"
for unit in corosync-lite pve-cluster pvecm-serve; do
    await 30 "$unit runs" n1 "systemctl is-active $unit"
    check "$unit is killed" n1 "systemctl show --property=MainPID --value $unit >/tmp/pid && \
        kill -KILL \"\$(cat /tmp/pid)\""
    await 120 "$unit is running again" n1 "systemctl is-active $unit && \
        ! systemctl show --property=MainPID --value $unit | grep -q -x -f /tmp/pid"
    await 30 "quorum" n1 "$mounted && $quorate"
    echo "   $unit is running again"
done
for unit in pvecm-ssh-keys pvecm-serve; do
    check "doctor notices that $unit is stopped" n1 "systemctl stop $unit && \
        pvecm doctor | grep '^warn *services *$unit.service: it is not running' && systemctl start $unit"
done
check "n1 writes" n1 'echo again >/etc/pve/y'
await 10 "n2 has it" n2 'test "$(cat /etc/pve/y)" = again'

log "stray files keep no node down"
check "the bare mountpoint takes no writes" n2 'systemctl stop pve-cluster && ! touch /etc/pve/stray'
check "a file that gets there is moved aside" n2 'chattr -i /etc/pve && touch /etc/pve/stray && \
    systemctl start pve-cluster && pvecm doctor | grep "^warn *mount */etc/pve.stray-" && rm -r /etc/pve.stray-*'
check "the journal has that as a warning" n2 'journalctl --unit pve-cluster --priority warning | grep stray'

log "another mount uses up the restarts"
check "it is on the mountpoint" n2 'systemctl stop pve-cluster && mount -t tmpfs none /etc/pve && \
    touch /etc/pve/file && ! systemctl start pve-cluster'
await 90 "systemd gives up" n2 'journalctl --unit pve-cluster | grep "repeated too quickly"'
on n2 'umount /etc/pve'
check "the advice of doctor works when pasted" n2 \
    "pvecm doctor | grep -A 1 '^FAIL *mount' | grep -o \"'[^']*'\" | tr -d \"'\" | sh -ex"
await 30 "quorum" n2 "$mounted && $quorate"

log "watch and metrics"
check "a service for the watch" n2 'printf "[Service]\nExecStart=sleep infinity\nExecReload=cp /etc/pve/shared/x /run/x\n" \
    >/etc/systemd/system/shared.service && mkdir /etc/pve/shared && touch /etc/pve/shared/x &&
    systemctl start shared && systemctl enable --now pmxcfs-watch@shared pvecm-metrics'
check "a change on n1" n1 'echo new >/etc/pve/shared/x'
await 30 "the service on n2 was reloaded" n2 'grep -x new /run/x'
await 30 "n2 serves metrics" n2 \
    'bash -c "exec 3<>/dev/tcp/127.0.0.1/9106; printf \"GET / HTTP/1.0\r\n\r\n\" >&3; grep -x \"pvecm_quorate 1\" <&3"'
check "the next reload fails" n1 'rm /etc/pve/shared/x'
await 30 "doctor names the watch" n2 'pvecm doctor | grep "^warn *watch *pmxcfs-watch@shared.service: .*failed"'
check "the one after it works" n1 'echo newer >/etc/pve/shared/x'
await 30 "doctor finds it well" n2 'pvecm doctor | grep "^ok *watch"'
check "doctor recommends a copy" n2 'pvecm doctor | grep -A 1 "^warn *copy" | grep "pmxcfs share shared"'

log "boot without and with quorum"
poweroff n1 60
await 60 "n2 has lost quorum" n2 'test "$(stat --format %a /etc/pve/local)" = 555'
check "n2 reads" n2 'test "$(cat /etc/pve/y)" = again'
refuse "n2 does not write" n2 'echo no >/etc/pve/y'
poweroff n2 60
boot n1
await 60 "the mount" n1 "$mounted"
await 120 "n1 waits for quorum" n1 'test "$(systemctl show --property=SubState --value pve-guests)" = start'
check "the boot does not wait for it" n1 '! systemctl show --property=After multi-user.target | grep -w pve-guests'
await 30 "the page answers without quorum" n1 'bash -c "exec 3<>/dev/tcp/127.0.0.1/8006"'
check "what needs quorum waits" n1 'test "$(systemctl is-active guest)" = inactive'
begin=$(date +%s)
poweroff n1 60
echo "   a shutdown does not wait for quorum: $(($(date +%s) - begin)) s"
boot n1
boot n2
for name in n1 n2; do
    await 120 "$name is up" $name 'systemctl is-active --quiet multi-user.target'
    check "$name has quorum, and what needs it runs" $name \
        "$quorate && systemctl is-active pve-guests guest"
    refuse "the mount was not removed by another process when $name shut down" $name \
        'journalctl --unit pve-cluster | grep "was unmounted by another process"'
done

log "upgrade"
echo new >"$dir/archive"
poweroff n1 60
boot n1
await 120 "n1 is up" n1 'systemctl is-active --quiet multi-user.target'
on n1 'systemctl show --property=MainPID --value pve-cluster corosync-lite pvecm-serve >/tmp/pid'
check "packages are upgraded" n1 "$install && dpkg-query --show pmxcfs pvecm corosync-lite"
check "the new version is installed" n1 'test "$(dpkg-query --show pmxcfs corosync-lite pvecm | grep -c next)" = 3'
await 60 "quorum" n1 "$mounted && $quorate && systemctl is-active pvecm-serve"
refuse "all services were restarted" n1 'systemctl show --property=MainPID --value pve-cluster \
    corosync-lite pvecm-serve | grep -v "^$" | grep -q -x -f /tmp/pid'
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'

log "removal, purge, reinstallation"
on n1 'sha256sum /etc/corosync/* /etc/pve/y >/root/sums; ls -R /var/lib/pve-cluster >/root/files'
check "optional units are enabled" n1 'systemctl enable pmxcfs-watch@shared pvecm-metrics'
check "packages are removed" n1 'apt-get -q -y remove pvecm pmxcfs corosync-lite'
check "nothing is mounted, nothing runs" n1 '! findmnt /etc/pve && ! pgrep -x "pmxcfs|corosync-lite|pvecm"'
check "the mountpoint is gone" n1 'test ! -e /etc/pve'
check "packages are purged" n1 'apt-get -q -y purge pvecm pmxcfs corosync-lite >/tmp/said && \
    ! ls /etc/pam.d/proxmox-ve-auth'
check "a member keeps its SSH key, and says so" n1 'test -s /root/.ssh/id_rsa && grep "has not left" /tmp/said'
check "sshd is on its default again" n1 '! grep -E "pvecm|^PermitRootLogin" /etc/ssh/sshd_config'
check "no link to a unit is left" n1 '! find /etc/systemd -xtype l | grep -E "pve|pmxcfs|corosync"'
check "data is kept" n1 'sha256sum --check --ignore-missing /root/sums && test -s /var/lib/pve-cluster/config.db \
    && test -s /etc/corosync/authkey'
check "packages install again" n1 "$install"
await 60 "the cluster is back" n1 "$mounted && $quorate && sha256sum --check /root/sums"
check "earlier data is available" n1 'test "$(cat /etc/pve/y)" = again'
check "nothing has failed" n1 'test -z "$(systemctl --failed --quiet --plain)"'
