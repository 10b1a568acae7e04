# What the packages and commands change on a host: announced, and gone after 'pvecm leave' and a purge.
# shellcheck shell=sh # sourced by tests/packages.sh

root_login='sshd -T | grep -x permitrootlogin'

log "three hosts with different SSH settings"
echo old >"$dir/archive"
for number in 1 2 3; do
    fresh "$number"
    install_dependencies "n$number"
done
check "n1 has no SSH files" n1 'rm -rf /root/.ssh'
check "n2 forbids root's logins" n2 'echo "PermitRootLogin no" >/etc/ssh/sshd_config.d/hardening.conf && \
    systemctl reload ssh'
check "n3 has files of its own" n3 'mkdir -p -m 700 /root/.ssh && mkdir -p /etc/cron.d && \
    ssh-keygen -q -t rsa -b 2048 -N "" -f /root/.ssh/id_rsa && echo "Compression no" >/root/.ssh/config && \
    echo "# of this host" >/etc/cron.d/vzdump'
for name in n1 n2 n3; do
    note_files $name
    check "the installation on $name announces its changes" $name "$install >/tmp/said && \
        grep /root/.ssh /tmp/said && grep /etc/cron.d/vzdump /tmp/said && grep 'diversion of /etc/corosync' /tmp/said"
done

log "PermitRootLogin"
# Any connection starts the server.
connect='ssh-keyscan -t ed25519 127.0.0.1 | grep ssh-ed25519'
check "sshd of n1 has its socket from systemd" n1 \
    "systemctl disable --now ssh && systemctl enable --now ssh.socket && $connect"
check "create sets it on request where sshd runs on its default" n1 \
    "pvecm create guest --permit-root-login 2>&1 | grep \"adding 'PermitRootLogin yes'\" && $root_login' yes'"
check "sshd has survived that" n1 "systemctl is-active ssh && $connect"
join n2 n1 'pvecm add --permit-root-login >/tmp/said 2>&1'
check "the admin's setting stays, and add says what will not work" n2 \
    "$root_login' no' && grep 'hardening.conf.*stays as it is' /tmp/said"
join n3 n1
check "sshd stays on its default without the option" n3 "$root_login' without-password'"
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
    has_noted_files $name
    check "only the data is left in /var" $name \
        '! ls -d /var/lib/pvecm /var/lib/corosync /var/log/pve 2>/dev/null | grep . && ls /var/lib/pve-cluster'
done
check "the key that pvecm had created is kept" n1 'test -s /var/lib/pve-cluster/backup/root-ssh-*/id_rsa'
check "packages install again, with a new key" n1 "$install && grep -F -f /root/.ssh/id_rsa.pub /root/.ssh/authorized_keys"
check "a purge keeps what the admin has edited" n1 'echo "Compression no" >>/root/.ssh/config && \
    apt-get -q -y purge pvecm pmxcfs corosync-lite && grep Compression /root/.ssh/config'
