# What the packages and commands change on a host: announced, and gone after 'pvecm leave' and a purge.
# shellcheck shell=sh # sourced by tests/packages.sh

# Type, mode, owner, target and content of everything in /etc and /root, and what dpkg diverts.
inventory='find /etc /root -printf "%p %y %m %u:%g %l\n" | sort; \
    find /etc /root -type f -exec sha256sum {} + | sort -k 2; dpkg-divert --list; ls /usr/sbin'
root_login='sshd -T | grep -x permitrootlogin'

log "three hosts with different SSH settings"
echo old >"$dir/archive"
for number in 1 2 3; do
    fresh "$number"
    # Other packages answer for their own changes.
    check "n$number has the dependencies" "n$number" "$update && apt-get -q -y --no-install-recommends install \
        \$(apt-get --simulate --no-install-recommends install pvecm | sed -n 's/^Inst \([^ ]*\).*/\1/p' \
        | grep -v -x -e corosync-lite -e pmxcfs -e pvecm)"
done
check "n1 has no SSH files" n1 'rm -rf /root/.ssh'
check "n2 forbids root's logins" n2 'echo "PermitRootLogin no" >/etc/ssh/sshd_config.d/hardening.conf && \
    systemctl reload ssh'
check "n3 has files of its own" n3 'mkdir -p -m 700 /root/.ssh && mkdir -p /etc/cron.d && \
    ssh-keygen -q -t rsa -b 2048 -N "" -f /root/.ssh/id_rsa && echo "Compression no" >/root/.ssh/config && \
    echo "# of this host" >/etc/cron.d/vzdump'
for name in n1 n2 n3; do
    on $name "$inventory" >"$dir/$name/before"
    check "the installation on $name announces its changes" $name "$install >/tmp/said && \
        grep /root/.ssh /tmp/said && grep /etc/cron.d/vzdump /tmp/said && grep 'diversion of /etc/corosync' /tmp/said"
done

log "PermitRootLogin"
# Any connection starts the server.
connect='ssh-keyscan -t ed25519 127.0.0.1 | grep ssh-ed25519'
check "sshd of n1 has its socket from systemd" n1 \
    "systemctl disable --now ssh && systemctl enable --now ssh.socket && $connect"
check "create announces it where sshd runs on its default" n1 \
    "pvecm create guest 2>&1 | grep \"adding 'PermitRootLogin yes'\" && $root_login' yes'"
check "sshd has survived that" n1 "systemctl is-active ssh && $connect"
join n2 n1 'pvecm add >/tmp/said 2>&1'
check "the admin's setting stays, and add says what will not work" n2 \
    "$root_login' no' && grep 'hardening.conf.*stays as it is' /tmp/said"
join n3 n1 'pvecm add --keep-sshd-config'
check "the option declines it" n3 "$root_login' without-password'"
check "doctor says that it is not needed" n1 'pvecm doctor | grep PermitRootLogin'
on n2 'rm /root/token'
on n3 'rm /root/token'

log "a program writes while pve-cluster restarts"
check "it never reaches the bare directory" n3 '
    (while [ ! -e /tmp/end ]; do echo x >/etc/pve/busy; sleep 0.01; done) 2>/tmp/failed &
    systemctl restart pve-cluster && systemctl restart pve-cluster; status=$?
    touch /tmp/end; wait
    test $status = 0 && grep -q "not permitted" /tmp/failed && ! ls -d /etc/pve.stray-*'
await 60 "quorum on n3" n3 "$mounted && $quorate"

log "commands of the other program"
for words in history backup; do
    check "pvecm $words" n1 "pvecm $words 2>&1 | grep \"'pmxcfs $words'\""
done
for words in status undo; do
    check "pmxcfs $words" n1 "pmxcfs $words 2>&1 | grep \"'pvecm $words'\""
done
check "pmxcfs help history" n1 'pmxcfs help history | grep "Usage: pmxcfs history"'

log "a node that sleeps"
check "it is marked" n1 'pvecm node mark n3 sleeps'
poweroff n3 60
await 60 "the cluster is healthy" n1 'pvecm doctor >/tmp/said && grep "healthy while n3 sleeps: no vote to spare" /tmp/said'
boot n3
await 120 "n3 is back" n3 "systemctl is-active --quiet multi-user.target && $quorate"

log "leave and purge"
for name in n3 n2 n1; do
    check "$name leaves" $name 'pvecm leave --yes'
    check "its system is not degraded" $name 'systemctl is-system-running --wait'
    refuse "root cannot log in with a password" $name "$root_login' yes'"
    [ $name != n1 ] || check "its sshd answers" n1 \
        "$connect && systemctl disable --now ssh.socket ssh && systemctl enable --now ssh"
    check "its packages are purged" $name 'apt-get -q -y purge pvecm pmxcfs corosync-lite'
    on $name "$inventory" >"$dir/$name/after"
    diff "$dir/$name/before" "$dir/$name/after" >&2 || fail "/etc and /root of $name differ from before"
    echo "   /etc and /root are as before"
    check "only the data is left in /var" $name \
        '! ls -d /var/lib/pvecm /var/lib/corosync /var/log/pve 2>/dev/null | grep . && ls /var/lib/pve-cluster'
done
check "the key that pvecm had created is kept" n1 'test -s /var/lib/pve-cluster/backup/root-ssh-*/id_rsa'
check "packages install again, with a new key" n1 "$install && grep -F -f /root/.ssh/id_rsa.pub /root/.ssh/authorized_keys"
check "a purge keeps what the admin has edited" n1 'echo "Compression no" >>/root/.ssh/config && \
    apt-get -q -y purge pvecm pmxcfs corosync-lite && grep Compression /root/.ssh/config'
