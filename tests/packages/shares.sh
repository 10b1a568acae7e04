# pmxcfs share on three hosts: the commands, the copy, and the faults that a rollout must survive.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts curl nftables nginx python3

site() { on n1 "echo 'server { listen ${2:-8080}; $1 }' >/etc/pve/nginx/site.conf"; }
serves() { echo "curl -s -m 5 127.0.0.1:8080 | grep -x $1"; }
all_serve() { for each in $all; do check "$each serves '$1'" "$each" "$(serves "$1")"; done; }
untouched='test ! -e /etc/pmxcfs-shares -a ! -e /var/lib/pmxcfs-shares -a ! -e /etc/nginx/cluster &&
    ! systemctl is-enabled pmxcfs-watch@nginx && ! pmxcfs shares | grep nginx'
include="echo 'include /etc/nginx/cluster/*.conf;' >/etc/nginx/conf.d/cluster.conf"

log "what share refuses"
on n1 'install -d -o www-data /var/lib/site'
for arguments in "nginx /var/lib/site/copy" "nginx /etc/nginx" "nginx /etc/pve/copy" "nginx /etc/passwd" "nginx /no/such/parent" "nginx '/etc/a b'" \
    "ngnix /etc/nginx/cluster" "nodes /etc/nginx/cluster --no-unit"; do
    check "$arguments" n1 "! pmxcfs share $arguments && $untouched"
done
on n1 "mkdir /etc/pve/nginx && $include"
site 'retrun 200 typo;'
check "a first turn that fails changes nothing" n1 \
    "pmxcfs share nginx /etc/nginx/cluster 2>&1 | grep 'unknown directive' && $untouched"
refuse "there is nothing to wait for" n1 'pmxcfs shares wait nginx'
refuse "or to unshare" n1 'pmxcfs unshare nginx'

log "next to a watch of the last release, and in its place"
cp "$dir/released-watch" "$dir/n3/root/usr/local/bin/released"
site 'return 200 one;'
for each in n1 n2; do check "the guide's recipe" $each "set -e; $(recipe services.md 'Editing in the mount')"; done
check "n3 does not share it" n1 "$(state nginx n3 not-shared)"
on n3 'chmod +x /usr/local/bin/released && mkdir /run/systemd/system/pmxcfs-watch@nginx.service.d &&
    sed -n "/^.Service/p; s|^\(Exec[A-Za-z]*=\)\(-*\)/usr/bin/pmxcfs|\1\n\1\2/usr/local/bin/released|p" /usr/lib/systemd/system/pmxcfs-watch@.service \
        >/run/systemd/system/pmxcfs-watch@nginx.service.d/released.conf && systemctl daemon-reload'
check "n3 runs the released watch" n3 "set -e; $(recipe reference/shares.md 'Without a local copy')"
await 60 "the view has its report" n1 "$(state nginx n3 current)"
site 'return 200 two;'
everywhere "all follow a change" "$(serves two)"
rested nginx
for failing in n3 n1; do
    on $failing 'echo nonsense >/etc/nginx/conf.d/broken.conf'
    for each in $all; do [ "$each" = $failing ] || on "$each" 'systemctl kill --signal STOP --kill-whom main pmxcfs-watch@nginx'; done
    site "return 200 after-$failing;"
    has_failed nginx "the check failed"
    for each in $others; do on "$each" 'systemctl kill --signal CONT --kill-whom main pmxcfs-watch@nginx'; done
    rested nginx
    for each in $others; do refuse "$each obeys" "$each" "$(serves "after-$failing")"; done
    refuse "share refuses a rollout that has stopped" n2 'pmxcfs share nginx /etc/nginx/cluster'
    on $failing 'rm /etc/nginx/conf.d/broken.conf'
    check "another node retries" n2 'pmxcfs shares retry nginx'
    everywhere "all follow" "$(serves "after-$failing")"
    rested nginx
done
on n3 'rm -r /run/systemd/system/pmxcfs-watch@nginx.service.d && systemctl daemon-reload'
check "share takes over, and no request fails" n3 "$include
    (while [ ! -e /run/done ]; do curl -sf -o /dev/null 127.0.0.1:8080 || touch /run/missed; sleep 0.05; done) &
    pmxcfs share nginx /etc/nginx/cluster; code=\$?; touch /run/done; wait; test \$code = 0 -a ! -e /run/missed"
check "the JSON has all nodes" n1 "pmxcfs shares --json | python3 -c 'if True:
    import json, sys
    [service] = json.load(sys.stdin)
    found = [(it[\"node\"], it[\"state\"], it[\"copy\"], it[\"has_present_files\"]) for it in service[\"nodes\"]]
    assert found == [(node, \"current\", \"/etc/nginx/cluster\", True) for node in (\"n1\", \"n2\", \"n3\")], found'"

log "a typo, and the hosts reboot before it is corrected"
site 'return 200 good;'
rolled_out nginx
site 'retrun 200 typo;'
has_failed nginx "unknown directive .retrun. in /etc/pve/nginx/site.conf"
await 30 "the cluster log says so, without the output" n2 "grep 'nginx has stopped on $first' /etc/pve/.clusterlog && ! grep retrun /etc/pve/.clusterlog"
on n1 'echo "# by a colleague" >/etc/pve/nginx/later.conf'
has_failed nginx "unknown directive"
for each in $all; do
    poweroff "$each" 90
    start_host "$each"
    check "$each serves the last good files" "$each" "$(serves good)"
    await 90 "$each has quorum" "$each" "$quorate"
done
check "also after a restart without the mount" n2 \
    "systemctl stop pve-cluster && systemctl restart nginx && $(serves good) && systemctl start pve-cluster"
await 60 "n2 has quorum" n2 "$quorate"
undo=$(on n3 'pvecm status 2>&1' | grep -o "pmxcfs history restore [^']*")
check "the command in the report undoes the change, and no other" n3 "$undo --yes && rm /etc/pve/nginx/later.conf"
rolled_out nginx
healthy
for each in $all; do
    refuse "$each has reloaded nothing since its boot" "$each" 'journalctl -b -u nginx | grep Reloading'
done

log "reloads that nginx refuses"
everywhere "a port is busy" 'systemd-run --quiet python3 -m http.server 8099 --directory /var/empty'
everywhere "it listens" 'ss -Hltn | grep :8099'
for listen in 8099 127.0.0.1:8080; do
    site 'return 200 refused;' $listen
    has_failed nginx "nginx has not taken the files.*bind"
    check "it has gone back, and can restart" "$first" "grep good /etc/nginx/cluster/site.conf && systemctl restart nginx"
    all_serve good
done

log "the copy"
on n1 'echo "# kept" >/etc/pve/nginx/kept.conf'
site 'return 200 three;'
rolled_out nginx
identity='stat -c "%i %a %G" /etc/nginx/cluster; stat -c "%i %a %G %y" /etc/nginx/cluster/kept.conf'
on n2 "($identity) >/root/identity; echo '# mine' >>/etc/nginx/cluster/site.conf"
await 60 "an edit shows" n1 "$(state nginx n2 edited) && pvecm status --json | grep 'copy of nginx was edited on n2'"
site 'return 200 four;'
rolled_out nginx
check "the directory and an unchanged file stay as they are" n2 "($identity) | diff /root/identity -"
check "an edit is kept aside" n2 'grep mine /var/lib/pmxcfs-shares/nginx/edited/*/site.conf && ! grep mine /etc/nginx/cluster/*'
await 30 "doctor says so" n2 'pvecm doctor | grep "^warn *watch.*edits of the copy"'
on n2 'rm -r /var/lib/pmxcfs-shares/nginx/edited'
readable='runuser -u www-data -- cat /etc/nginx/cluster/site.conf'
on n1 'pmxcfs access set nginx www-data 0640'
everywhere "the group can read the copy" "$readable"
site 'retrun 200 typo;'
has_failed nginx "unknown directive"
on n1 'pmxcfs access set nginx root 0600'
for each in $all; do await 5 "a stricter rule reaches $each although the rollout has stopped" "$each" "! $readable"; done
site 'return 200 four;'
rolled_out nginx
on n1 'pmxcfs access set nginx www-data 0640'
everywhere "a looser rule is rolled out" "$readable"
rested nginx
on n1 'cp -r /etc/pve/nginx /root/saved && rm -r /etc/pve/nginx'
everywhere "a missing directory is reported" "$(state nginx '.*' blocked) | wc -l | grep -x 3"
everywhere "the copy stays" 'test -s /etc/nginx/cluster/site.conf'
on n1 'cp -r /root/saved /etc/pve/nginx'
rolled_out nginx
on n1 'rm -r /etc/pve/nginx/*'
has_failed nginx "has become empty"
all_serve four
on n1 'cp /root/saved/* /etc/pve/nginx'
rolled_out nginx

log "a full disk"
check "a directory is shared without a unit" n2 'mkdir /srv/small && mount -t tmpfs -o size=1m small /srv/small &&
    pmxcfs access set scripts root 0755 && echo "echo first" >/etc/pve/scripts/run &&
    echo /etc/pve/scripts/run >/etc/pve/scripts/note && pmxcfs share scripts /srv/small/copy --no-unit >/root/said 2>&1'
check "share has warned" n2 'grep "has no check" /root/said && grep "note. mentions" /root/said'
on n1 'echo "echo second" >/etc/pve/scripts/run; for name in a b; do head -c 900000 /dev/zero >/etc/pve/scripts/$name; done'
has_failed scripts "No space left"
check "the old copy is whole" n2 'test "$(sh -c /srv/small/copy/run) $(ls -A /srv/small/copy | xargs)" = "first note run"'
check "unshare ends it, and leaves the copy" n2 'pmxcfs unshare scripts && test -x /srv/small/copy/run && ! pmxcfs shares | grep scripts'
healthy

log "a service that is down, and one that is stopped"
on n2 'systemctl kill --signal KILL nginx'
on n3 'systemctl stop nginx'
await 30 "the health status names the first" n1 'pvecm status --json | grep "nginx is down on n2"'
await 30 "the view names the second" n1 "$(state nginx n3 stopped)"
refuse "which is no problem" n1 'pvecm status --json | grep "down on n3"'
check "a retry starts the first" n1 'pmxcfs shares retry nginx && pmxcfs shares wait --timeout 100 nginx'
site 'return 200 five;'
rolled_out nginx
check "n2 serves" n2 "$(serves five)"
check "n3 stays off, with the files that have worked on the others" n3 '! systemctl is-active nginx && grep five /etc/nginx/cluster/site.conf'
check "a wait lasts for a unit that was just started" n3 "systemctl start nginx && sed -i s/five/soon/ /etc/pve/nginx/site.conf &&
    pmxcfs shares wait --timeout 200 nginx && $(serves soon)"
on n3 'nginx -s stop 2>/dev/null'
site 'return 200 also-five;'
check "one that has exited by itself fails the wait" n1 \
    'pmxcfs shares wait --timeout 100 nginx; test $? = 1'
check "but no turn starts it" n3 "$(state nginx n3 down) && ! systemctl is-active nginx"
rested nginx
site 'return 200 five;'
on n3 'systemctl start nginx'
everywhere "all are back" "$(serves five)"
healthy

log "a reload that never returns, and a check that prints too much"
on n1 'cat >/root/stuck.service' <<'END'
[Service]
ExecStart=sleep infinity
ExecReload=sh -c 'if grep -q hang /srv/stuck/conf; then sleep infinity; fi'
TimeoutStartSec=infinity
END
check "it is shared" n1 'cp /root/stuck.service /etc/systemd/system && systemctl start stuck &&
    mkdir /etc/pve/stuck && echo fine >/etc/pve/stuck/conf && pmxcfs share stuck /srv/stuck --timeout 5 \
    --check "! grep -q loud \"\$PMXCFS_FILES/conf\" || { yes 100% | head -c 100000000; echo password=hunter2; exit 1; }"'
check "without a probe, the log says no more than it knows" n1 \
    'journalctl -u pmxcfs-watch@stuck | grep "was reloaded" && ! journalctl -u pmxcfs-watch@stuck | grep "runs with"'
on n1 'echo hang >/etc/pve/stuck/conf'
has_failed stuck "has not returned within 5 s"
rested stuck
check "it runs with the previous files" n1 'grep fine /srv/stuck/conf && systemctl is-active stuck | grep -x active &&
    pvecm doctor | grep "^warn *watch.*stuck"'
on n1 'echo loud >/etc/pve/stuck/conf'
has_failed stuck "password=hunter2"
await 30 "the unit's status says that it has stopped" n1 'systemctl show pmxcfs-watch@stuck | grep "^StatusText=.*has stopped"'
refuse "other users do not see the output" n1 "runuser -u nobody -- sh -c 'systemctl status pmxcfs-watch@stuck pmxcfs-check@stuck
    pvecm status --json; pvecm doctor; cat /run/pmxcfs-check@*' 2>&1 | grep hunter2"
check "the watch has stayed small" n1 'awk "/VmHWM/ { print; exit \$2 > 50000 }" \
    /proc/$(systemctl show --value -p MainPID pmxcfs-watch@stuck)/status'
on n1 'pmxcfs unshare stuck'

log "a firewall rule that cuts a node off"
rule() { on n1 "echo 'table inet cluster { chain in { type filter hook input priority 0; $1; }; }' >/etc/pve/nftables/rules.nft"; }
on n1 'mkdir /etc/pve/nftables'
rule 'tcp dport 1 drop'
everywhere "nftables runs" 'echo "include \"/etc/nftables.d/*.nft\"" >/etc/nftables.conf && systemctl enable --now nftables'
check "rules that could not be taken back are rejected" n1 'pmxcfs share nftables /etc/nftables.d 2>&1 | grep "flush ruleset"'
for each in $all; do
    check "it is shared" "$each" 'sed -i "1i flush ruleset" /etc/nftables.conf && pmxcfs share nftables /etc/nftables.d'
done
rule 'tcp dport 222 accept; tcp flags == syn iifname "host0" drop'
has_failed nftables "could no longer connect to this node's sshd"
ssh_is_open='for peer in n1 n2 n3; do timeout 5 bash -c "</dev/tcp/$peer/22" || exit 1; done'
for each in $all; do check "$each reaches sshd on all hosts" "$each" "$ssh_is_open"; done
check "the admin says that it is meant" n1 'pmxcfs shares retry --force nftables'
rolled_out nftables
refuse "now SSH is closed" n1 "$ssh_is_open"
rule 'tcp dport 1 drop'
rolled_out nftables
gone_back="journalctl --since @$(date +%s) -u pmxcfs-watch@nftables | grep 'gone back'"
rule 'iifname "host0" drop'
await_file 60 /var/lib/pmxcfs-shares/nftables/trial || fail "no node takes the rule"
cut=$found
await 200 "it stops" "$(echo "$all" | sed "s/$cut//" | awk '{ print $1 }')" "$(state nftables "$cut" failed)"
await 60 "n1 has quorum" n1 "$quorate"
has_failed nftables "two turns were left unfinished"
for each in $all; do check "$each has quorum and the old rule" "$each" "$quorate && nft list ruleset | grep 'dport 1 drop'"; done
for each in $others; do refuse "$each never took it" "$each" "$gone_back"; done

log "a power cut in that turn"
on n1 'pmxcfs shares retry nftables >/dev/null'
await 60 "the rule is loaded" "$cut" 'nft list ruleset | grep host0'
# After the boot, the watch must not be what puts the files back.
hold=/etc/systemd/system/pmxcfs-watch@nftables.service.d
on "$cut" "mkdir $hold && printf '[Unit]\nConditionPathExists=/nowhere\n' >$hold/hold.conf"
power_cut "$cut"
start_host "$cut"
check "the firewall has started with the previous files" "$cut" 'nft list ruleset | grep "dport 1 drop" && ! nft list ruleset | grep host0'
witness=$(echo "$others" | awk '{ print $1 }')
await 200 "the lock has expired, and the rollout is reported as unfinished" "$witness" \
    'pmxcfs lock -n pmxcfs-watch@nftables -- true && pvecm status --json | grep "nftables is unfinished"'
rested nftables
for each in $others; do refuse "$each has not followed" "$each" "$gone_back"; done
rule 'tcp dport 2 drop'
on "$cut" "rm -r $hold && systemctl daemon-reload && systemctl start pmxcfs-watch@nftables"
rolled_out nftables
everywhere "the corrected rule is loaded" 'nft list ruleset | grep "dport 2 drop"'

log "a host is installed again, and restored from its backup"
check "n2 limits its metrics, and masks a unit" n2 'sed "s/listen .*:9106/listen 127.0.0.1:9106/" \
    /usr/lib/systemd/system/pvecm-metrics.service >/etc/systemd/system/pvecm-metrics.service &&
    systemctl enable pvecm-metrics && systemctl mask pvecm-ssh-keys'
check "n2 makes a full backup" n2 'pmxcfs backup /root/pve.tar.gz'
mv "$dir/n2/root/root/pve.tar.gz" "$dir"
poweroff n2 90
fresh 2
mv "$dir/pve.tar.gz" "$dir/n2/root/root"
check "packages install" n2 "$install curl nftables nginx python3 && $include &&
    printf 'flush ruleset\ninclude \"/etc/nftables.d/*.nft\"\n' >/etc/nftables.conf && systemctl enable --now nftables"
check "it is restored" n2 'pmxcfs restore-host /root/pve.tar.gz'
await 30 "its metrics are as limited as they were" n2 'ss -Hltn | grep 127.0.0.1:9106'
check "the unit is masked" n2 'systemctl is-enabled pvecm-ssh-keys | grep -x masked && ! systemctl is-active pvecm-ssh-keys &&
    systemctl unmask pvecm-ssh-keys && systemctl start pvecm-ssh-keys'
await 120 "the watch rebuilds the copy, and n2 serves" n2 "$(serves five)"
await 120 "it has the firewall too" n2 'nft list ruleset | grep "dport 2 drop"'
rolled_out nginx
rolled_out nftables
healthy

log "the node that has failed is removed"
on n3 'echo nonsense >/etc/nginx/conf.d/broken.conf'
for each in n1 n2; do on $each 'systemctl stop pmxcfs-watch@nginx'; done
await 30 "the view shows watches that are stopped" n1 "$(state nginx n2 unwatched)"
await 30 "and so does the health status" n1 'pvecm status --json | grep "nginx is not watched on n2"'
check "a wait gives up" n1 'touch /etc/pve/nginx/empty.conf; pmxcfs shares wait --timeout 1 nginx; test $? = 75'
site 'return 200 six;'
has_failed nginx "the check failed"
for each in n1 n2; do on $each 'systemctl start pmxcfs-watch@nginx'; done
poweroff n3 90
await 60 "the view shows that it is off" n1 "$(state nftables n3 offline)"
check "it is removed" n1 'pvecm delnode n3'
all="n1 n2"
everywhere "the others take the files" "$(serves six)"
rolled_out nginx
refuse "its report is gone" n1 'ls /etc/pve/priv/pmxcfs-rollouts/nginx+n3*'
healthy

log "the service outlasts the packages"
check "they are purged" n2 'apt-get -q -y purge pvecm pmxcfs corosync-lite && test ! -e /etc/pmxcfs-shares -a ! -e /var/lib/pmxcfs-shares'
check "nginx still starts" n2 "systemctl restart nginx && $(serves six)"
