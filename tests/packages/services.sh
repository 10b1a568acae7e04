# pmxcfs-watch@ without a copy, on three hosts, with nginx, unbound, BIND, Postfix and a service that cannot reload.
# Then copies for units that run on demand, and the cost of idle watches.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh

# starts COUNT...: how often the service that cannot reload has started on the hosts since the last call, sorted
starts() {
    rested plain
    found=$(for each in $all; do on "$each" 'wc -l </run/starts; : >/run/starts'; done | sort | xargs)
    [ "$found" = "$*" ] || fail "the service has started $found times, instead of $*"
    echo "   starts: $found"
}
serves() { # TEXT
    everywhere "it runs with '$1'" "systemctl is-active plain && grep -x $1 /run/served"
}

three_hosts bind9 bind9-dnsutils curl git nginx postfix python3 rsync unbound vim
for each in $all; do
    on "$each" 'cat >/usr/local/bin/plain && chmod +x /usr/local/bin/plain' <<'END'
#!/bin/sh
date +%s%3N >>/run/starts
cp /etc/pve/plain/conf /run/served
case $(cat /run/served) in crash*) sleep 1; exit 1 ;; quit) exit 0 ;; esac
# Like many programs, it answers a stop with an error.
trap 'exit 143' TERM
sleep infinity &
wait
END
    on "$each" 'printf "[Service]\nExecStart=/usr/local/bin/plain\n" >/etc/systemd/system/plain.service'
done

log "a service that cannot reload"
on n1 'mkdir /etc/pve/plain && echo first >/etc/pve/plain/conf'
everywhere "it starts" 'systemctl start plain && systemctl enable --now pmxcfs-watch@plain'
starts 2 2 2
on n1 'for save in 1 2 3 4 5 6 7; do sleep 1; echo $save >/etc/pve/plain/file$save; echo v$save >/etc/pve/plain/conf; done'
saved=$(date +%s%3N)
serves v7
for each in $all; do on "$each" 'cat /run/starts'; done | sort | awk -v saved="$saved" '
    NR > 1 && $1 - last < 3000 { exit 1 }
    { last = $1; print "   a turn began " $1 - saved " ms after the last save" }' || fail "two turns overlap"
starts 1 1 1
on n2 'cp -r /etc/pve/plain /root/source && git init -q /etc/pve/plain'
check "vim is open for a while, and does not save" n2 \
    'vim -u NONE -N -es -c "set updatecount=1" -c "e /etc/pve/plain/conf" -c "normal ix" -c preserve -c "sleep 3" \
        -c "!cp /etc/pve/plain/.conf.swp /root" -c "q!"; test -e /root/.conf.swp'
check "rsync and git repeat an unchanged source" n2 'touch -d yesterday /root/source/* &&
    rsync -a /root/source/ /etc/pve/plain && cd /root/source && git init -q && git add . &&
    git -c user.name=a -c user.email=a@localhost commit -qm a && cd /etc/pve/plain &&
    git fetch -q /root/source && git reset -q --hard FETCH_HEAD && git pull -q --ff-only /root/source'
starts 0 0 0
on n3 'systemctl restart pmxcfs-watch@plain'
starts 0 0 1

on n1 'echo crash >/etc/pve/plain/conf'
stopped plain "failed to stay up"
starts 0 0 1
everywhere "all watches restart, as at an upgrade" 'systemctl restart pmxcfs-watch@plain'
starts 0 0 1
for save in crash-again quit; do
    on n1 "echo $save >/etc/pve/plain/conf"
    starts 0 0 1
    check "the next bad save is tried on the same host" "$first" "grep -x $save /run/served"
done
for each in $others; do check "$each runs as before" "$each" 'systemctl is-active plain && grep -x v7 /run/served'; done
on n1 'echo right >/etc/pve/plain/conf'
serves right
healthy
starts 1 1 1

check "an admin stops it on n2" n2 'systemctl stop plain; systemctl is-failed plain'
check "it crashes on n3" n3 'systemctl kill --signal KILL plain'
on n1 'echo later >/etc/pve/plain/conf'
starts 0 1 1
check "n3 runs again" n3 'systemctl is-active plain && grep -x later /run/served'
refuse "n2 does not" n2 'systemctl is-active plain'
on n2 'systemctl start plain'
starts 0 0 1

log "faults during a rollout"
on n3 'ip link set host0 down'
await 60 "n3 has lost quorum" n3 "! $quorate"
await 60 "n1 writes" n1 'echo isolated | cat >/etc/pve/plain/conf'
on n3 'systemctl restart pmxcfs-watch@plain'
await 30 "a host without quorum waits" n3 'systemctl status pmxcfs-watch@plain | grep "the turn waits"'
starts 0 1 1
on n3 'ip link set host0 up'
serves isolated
starts 0 0 1
in_turn='systemctl restart pmxcfs-watch@plain && until test -s /run/starts; do sleep 0.1; done'
check "pve-cluster restarts during a turn" n2 "$in_turn && systemctl restart pve-cluster"
await 60 "the turn is repeated" n2 'test "$(wc -l </run/starts)" = 2'
starts 0 0 2
healthy
check "a holder dies" n3 "$in_turn && systemctl kill --signal KILL pmxcfs-watch@plain"
on n1 'echo survived >/etc/pve/plain/conf'
await 150 "the lock expires" n3 'grep -x survived /run/served'
serves survived
starts 1 1 2

log "a reload that never returns"
check "the service is watched" n1 'printf "[Service]\nExecStart=sleep infinity\nExecReload=flock /run/hang true\nTimeoutStartSec=infinity\n" \
    >/etc/systemd/system/stuck.service && systemctl start stuck && systemd-run --quiet --unit hang flock /run/hang sleep infinity &&
    mkdir /etc/pve/stuck && systemctl start pmxcfs-watch@stuck'
await 150 "doctor reports it" n2 'pvecm doctor | grep "^warn *watch.*has not returned within 90 s"'
rested stuck
check "the lock is free, and a retry works" n1 'systemctl stop hang && pmxcfs shares retry stuck && pmxcfs shares wait --timeout 60 stuck'

log "nginx"
for each in $all; do check "the manual's recipe" "$each" "set -e; $(recipe reference/shares.md 'Without a local copy')"; done
site() { on n1 "echo 'server { listen 8080; $1 }' >/etc/pve/nginx/site.conf"; }
site 'return 200 one;'
everywhere "the site is served" 'curl -s 127.0.0.1:8080 | grep -x one'
rested nginx
site 'retrun 200 two;'
on n1 'echo nonsense >/etc/pve/nginx/new.conf~; echo "# new" >/etc/pve/nginx/new.conf'
stopped nginx 'unknown directive .retrun'
everywhere "the old site is served" 'curl -s 127.0.0.1:8080 | grep -x one'
on n3 'pvecm doctor | grep -A 1 "^warn *watch"' || fail "doctor does not report it"
undo=$(on n3 'pvecm status 2>&1' | grep -o "pmxcfs history restore [^']*")
check "the command in the report undoes the change" n3 "$undo --yes && grep -q one /etc/pve/nginx/site.conf &&
    test ! -e /etc/pve/nginx/new.conf"
healthy
rolled_out nginx
check "nginx restarts while pve-cluster is stopped" n2 \
    'systemctl stop pve-cluster && systemctl restart nginx && ! curl -s 127.0.0.1:8080 && systemctl start pve-cluster'
await 90 "it gets its files when the mount returns" n2 'curl -s 127.0.0.1:8080 | grep -x one'
rested nginx
on n1 'sed -i s/8080/127.0.0.1:8080/ /etc/pve/nginx/site.conf'
has_failed nginx "nginx has not taken the files"
site 'return 200 one;'
rolled_out nginx
check "a watch that is disabled leaves the view" n3 \
    "systemctl disable --now pmxcfs-watch@nginx && $(state nginx n3 not-shared)"

log "unbound"
record() { on n1 "printf 'server:\n $1: \"host.example. A $2\"\n' >/etc/pve/unbound/hosts.conf"; }
resolves='dig +short +tries=1 -p 5301 @127.0.0.1 host.example | grep -x'
on n1 'pmxcfs access set unbound unbound 0640'
record local-data 192.0.2.1
everywhere "it is set up" 'echo "include-toplevel: /etc/pve/unbound/*.conf" >/etc/unbound/unbound.conf.d/cluster.conf &&
    systemctl enable --now pmxcfs-watch@unbound'
everywhere "the name resolves" "$resolves 192.0.2.1"
rested unbound
record local-dta 192.0.2.2
stopped unbound "unknown keyword .local-dta"
everywhere "the name still resolves" "$resolves 192.0.2.1"
everywhere "the admin overrides the check" 'mkdir -p /etc/systemd/system/pmxcfs-check@unbound.service.d &&
    printf "[Service]\nExecStart=\nExecStart=true\n" >/etc/systemd/system/pmxcfs-check@unbound.service.d/override.conf &&
    systemctl daemon-reload'
record local-dat 192.0.2.2
stopped unbound "unbound.service failed"
for each in $others; do check "the reload has not reached $each" "$each" "$resolves 192.0.2.1"; done
record local-data 192.0.2.2
everywhere "the correction resolves" "$resolves 192.0.2.2"
healthy

log "BIND"
on n1 'pmxcfs access set named bind 0640 && cat >/etc/pve/named/zone' <<'END'
$TTL 60
@ SOA ns root 1 60 60 60 60
@ NS ns
ns A 192.0.2.1
END
everywhere "it is set up" 'echo "zone example { type primary; file \"/etc/pve/named/zone\"; };" >/etc/bind/named.conf.local &&
    systemctl enable --now pmxcfs-watch@named'
has='dig +short +tries=1 +norecurse @127.0.0.1'
everywhere "the zone is served" "$has ns.example | grep -x 192.0.2.1"
rested named
check "two records are added within one second" n2 'sleep "$(date +%N | awk "{ print 1.05 - \$1 / 1e9 }")" &&
    echo "a A 192.0.2.2" >>/etc/pve/named/zone && sleep 0.5 && echo "b A 192.0.2.3" >>/etc/pve/named/zone'
everywhere "the second is served" "$has b.example | grep -x 192.0.2.3"
on n2 'echo "c A 192.0.2" >>/etc/pve/named/zone'
stopped named "bad dotted quad"
on n2 'sed -i "s/192.0.2$/192.0.2.4/" /etc/pve/named/zone'
everywhere "the correction is served" "$has c.example | grep -x 192.0.2.4"
healthy

log "Postfix"
alias_for() { on n1 "echo '$1@localhost root' >>/etc/pve/postfix/virtual && postmap /etc/pve/postfix/virtual"; }
accepts="python3 -c 'import smtplib, sys; it = smtplib.SMTP(\"127.0.0.1\"); it.helo(); it.mail(\"\")
sys.exit(it.rcpt(sys.argv[1] + \"@localhost\")[0] != 250)'"
on n1 'pmxcfs access set postfix postfix 0640'
alias_for one
everywhere "it is set up" 'postconf virtual_alias_maps=hash:/etc/pve/postfix/virtual && systemctl enable --now pmxcfs-watch@postfix'
everywhere "mail for the alias is accepted, and for no other" "$accepts one && ! $accepts two"
rested postfix
on n2 'cp /etc/postfix/main.cf /root && echo nonsense >>/etc/postfix/main.cf'
alias_for two
stopped postfix "on n2: the check failed.*missing .=. after"
on n2 'cp /root/main.cf /etc/postfix && systemctl restart pmxcfs-watch@postfix'
everywhere "mail for the new alias is accepted" "$accepts two"
healthy
rested postfix
# In Debian 12, the unit 'postfix' only starts this one.
instance=postfix
[ "$release" != bookworm ] || instance=postfix@-
check "its instance fails on n3" n3 "systemctl kill --signal KILL $instance"
await 30 "systemd notices" n3 "systemctl is-failed $instance"
alias_for three
everywhere "mail for the third alias is accepted" "$accepts three"

log "a unit that a timer starts"
for each in $all; do
    on "$each" 'cd /etc/systemd/system && printf "[Timer]\nOnActiveSec=1h\n" >report.timer &&
        printf "[Service]\nType=oneshot\nExecStart=cp /srv/report/conf /run/reported\n" >report.service'
    check "it is shared" "$each" 'systemctl start report.timer && pmxcfs share report /srv/report --check "! grep -rs typo /srv/report"'
done
on n1 'echo typo >/etc/pve/report/conf'
has_failed report "the check failed"
on n1 'echo right >/etc/pve/report/conf'
rolled_out report
for each in $all; do
    check "no turn has started it, and its next run gets the files" "$each" \
        'test ! -e /run/reported && systemctl start report && grep -x right /run/reported'
done

log "thirty idle shares"
# ticks SECONDS: the hundredths of a second that the watches, their children, the daemon and systemd take on n1
ticks() {
    on n1 "used() { for pid in 1 \$(pgrep --exact pmxcfs); do cat /proc/\$pid/stat; done | awk '{ sum += \$14 + \$15 + \$16 + \$17 } END { print sum }'; }
        before=\$(used) && sleep $1 && echo \$((\$(used) - before))"
}
without=$(ticks 90)
check "they are shared" n1 'for number in $(seq 30); do
        printf "[Service]\nExecStart=sleep infinity\n" >/etc/systemd/system/idle$number.service
        mkdir /etc/pve/idle$number && seq 100 >/etc/pve/idle$number/conf && systemctl start idle$number || exit 1
    done; seq 30 | xargs -P 5 -I % pmxcfs share idle% /srv/idle%'
rested idle30
used=$(($(ticks 90) - without))
echo "   they take $used hundredths of a second in 90 s, beside the $without without them"
[ "$used" -lt 90 ] || fail "they take 1 % of a core, or more"
on n1 'systemctl kill --signal KILL idle7'
await 10 "a unit that fails still shows at once" n1 "$(state idle7 n1 down)"
