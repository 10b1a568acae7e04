# Corosync and corosync-lite on the same host: installation, upgrade, removal and purge of each.
# shellcheck shell=sh # sourced by tests/packages.sh

log "Debian's Corosync on a separate host"
boot n3
await 60 "n3 is up" n3 'systemctl is-active --quiet multi-user.target'
check "Corosync installs" n3 'apt-get -q -y --no-install-recommends install corosync'
check "its example configuration is removed" n3 'systemctl stop corosync && rm /etc/corosync/corosync.conf'
check "packages install without corosync-lite" n3 "$update"' && PMXCFS_DROP_IN=1 apt-get -q -y --no-install-recommends \
    install pmxcfs pvecm && test ! -e /usr/bin/corosync-lite'
check "the cluster is created" n3 'pvecm create other'
await 30 "quorum of one" n3 "$quorate && pgrep -x corosync"
check "corosync-lite installs next to it" n3 'apt-get -q -y --no-install-recommends install corosync-lite'
check "Corosync stays in use" n3 'systemctl is-active corosync && pgrep -x corosync && \
    ! systemctl is-active corosync-lite && ! systemctl is-enabled corosync-lite'
check "corosync-lite replaces it" n3 'systemctl disable --now corosync && \
    systemctl enable --now corosync-lite'
await 30 "quorum of one" n3 "$quorate && pgrep -x corosync-lite && ! pgrep -x corosync"
check "the unit name 'corosync' refers to corosync-lite" n3 \
    'test "$(systemctl show --property=Id --value corosync)" = corosync-lite.service'
poweroff n3 60
boot n3
await 120 "n3 is up" n3 "systemctl is-active --quiet multi-user.target"
check "corosync-lite runs after a reboot" n3 "$quorate && pgrep -x corosync-lite && ! pgrep -x corosync"

log "Corosync is installed and removed next to corosync-lite"
same='test "$(pgrep -x corosync-lite)" = "$(cat /tmp/pid)" && ! pgrep -x corosync \
    && sha256sum --quiet --check /root/conf && systemctl is-active corosync corosync-lite'
remedy='systemctl stop corosync-lite && systemctl enable --now corosync-lite'
check "doctor reports that the next boot would start Corosync" n3 'systemctl disable --now corosync && \
    pvecm doctor >/tmp/said; grep "the next boot starts Corosync instead" /tmp/said'
check "its remedy works" n3 "tr -s ' \\n' ' ' </tmp/said | grep -F '$remedy' && $remedy"
on n3 'pgrep -x corosync-lite >/tmp/pid; sha256sum /etc/corosync/corosync.conf /etc/corosync/authkey >/root/conf'
check "an upgrade of Corosync restarts nothing" n3 "apt-get -q -y --reinstall install corosync && $same"
check "the policy lets no disabled service start" n3 'test -e /usr/sbin/policy-rc.d && \
    systemctl disable --now ssh && invoke-rc.d ssh start && invoke-rc.d ssh restart && \
    ! systemctl is-active ssh && systemctl enable ssh && invoke-rc.d ssh start && systemctl is-active ssh'
check "its removal stops nothing" n3 "apt-get -q -y remove corosync && $same"
check "its reinstallation does not replace corosync-lite" n3 \
    "apt-get -q -y --no-install-recommends install corosync </dev/null && $same"
check "its purge keeps the cluster's files" n3 "apt-get -q -y purge corosync && $same"
check "no policy is left" n3 'test ! -L /usr/sbin/policy-rc.d'
check "the daemon restarts without Corosync's files" n3 'systemctl restart corosync'
await 30 "quorum of one" n3 "$quorate && pgrep -x corosync-lite"

log "The unit name 'corosync' is disabled"
check "no start has warned of a variable" n3 '! journalctl -u corosync-lite | grep COROSYNC_OPTIONS'
check "corosync-lite stops" n3 'systemctl disable --now corosync && ! pgrep -x corosync-lite'
poweroff n3 60
boot n3
await 120 "the node is back" n3 "$quorate && pgrep -x corosync-lite"
check "doctor reports a name that is masked too" n3 'systemctl mask corosync && \
    pvecm doctor | grep "corosync-lite is disabled: after the next boot"'
check "it can be enabled under that name" n3 'systemctl stop corosync-lite && \
    systemctl unmask corosync && systemctl enable --now corosync && \
    test "$(systemctl is-enabled corosync-lite)" = enabled'

log "The unit name 'corosync' is masked, or an alias of an earlier version"
check "corosync-lite can be enabled although the name is masked" n3 'systemctl disable --now corosync-lite && \
    systemctl mask corosync && systemctl enable --now corosync-lite'
check "the unit name 'corosync' refers to corosync-lite" n3 \
    'test "$(systemctl show --property=Id --value corosync)" = corosync-lite.service && systemctl restart corosync'
await 30 "quorum of one" n3 "$quorate && pgrep -x corosync-lite"
check "an upgrade removes the alias of earlier versions" n3 'systemctl unmask corosync && \
    ln -s /usr/lib/systemd/system/corosync-lite.service /etc/systemd/system/corosync.service && \
    apt-get -q -y --reinstall install corosync-lite && test ! -L /etc/systemd/system/corosync.service && \
    test "$(systemctl show --property=Id --value corosync)" = corosync-lite.service'

log "corosync-lite is removed, Corosync stays"
check "Corosync installs, which restarts nothing" n3 "pgrep -x corosync-lite >/tmp/pid && \
    apt-get -q -y --no-install-recommends install corosync </dev/null && $same"
check "a switch leaves it disabled" n3 'systemctl disable --now corosync-lite && systemctl enable --now corosync && \
    systemctl disable --now corosync && systemctl enable --now corosync-lite && pgrep -x corosync-lite'
check "corosync-lite is removed" n3 'apt-get -q -y remove corosync-lite && ! pgrep -x corosync-lite'
check "Corosync has taken over" n3 'systemctl is-enabled corosync && pgrep -x corosync'
await 30 "quorum of one" n3 "$quorate"
check "it stays in use when corosync-lite returns" n3 'apt-get -q -y install corosync-lite && \
    pgrep -x corosync && ! systemctl is-enabled corosync-lite && ! systemctl is-active corosync-lite'
check "corosync-lite is purged, and Corosync keeps running" n3 'pgrep -x corosync >/tmp/pid && \
    apt-get -q -y purge corosync-lite && pgrep -x corosync | grep -q -x -f /tmp/pid'
check "nothing has failed" n3 'test -z "$(systemctl --failed --quiet --plain)"'
