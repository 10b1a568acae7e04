# The recipes of docs/deploy.md and docs/services.md on Debian's own directories, and deploys mixed with faults.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts ansible-core bind9 bind9-dnsutils certbot cron curl dnsmasq git haproxy keepalived nftables nginx openssl pebble python3

# A copy has no set-ID bits, and Debian's /etc/bind has one.
describe='find . -name .git -prune -o -name rndc.key -prune -o -printf "%p %y %M %u:%g %l\n" -type f -exec sha256sum {} + |
    sed "s/ d drwxr-sr-x / d drwxr-xr-x /" | sort'
# same_as SOURCE COPY: compares the copy on each host with the source on n1
same_as() {
    on n1 "cd $1 && $describe" >"$dir/source.log"
    for each in $all; do
        on "$each" "cd $2 && $describe" | diff "$dir/source.log" - >&2 || fail "$2 on $each differs from $1"
    done
    echo "   $2 equals $1 on all hosts, in $(wc -l <"$dir/source.log") lines"
}
# serves PASSWORD STATUS: a command that succeeds if the site answers so
serves() {
    echo "curl -sk -o /dev/null -w '%{http_code}' -u alice:$1 https://127.0.0.1/ | grep -x $2"
}

log "Debian's directories are taken over"
on n1 'cp -a /etc/nginx /root/packaged'
for each in $all; do
    check "nginx on $each" "$each" "set -e; $(recipe deploy.md 'Take over \/etc\/nginx')"
    check "BIND on $each" "$each" "set -e; $(recipe_block services.md BIND 1)"
done
same_as /root/packaged /etc/nginx
on n1 'cp -a /etc/bind /root/bind'
same_as /root/bind /etc/bind
[ "$(on n1 'cat /etc/bind/rndc.key')" != "$(on n2 'cat /etc/bind/rndc.key')" ] || fail "n2 has lost its own key"

check "the README's example works" n2 "set -e; cd /root; $(recipe ../README.md "Deploy a service's files")"

log "BIND"
check "a zone is deployed" n1 "set -e; $(recipe_block services.md BIND 2)"
everywhere "it resolves" 'dig +short @127.0.0.1 ns.example.test | grep -x 192.0.2.1'
same_as /srv/bind /etc/bind
check "a typo is rejected under the admin's path" n1 'cp -a /srv/bind /root/typo && echo "zoen;" >>/root/typo/named.conf.local &&
    pmxcfs deploy named /root/typo | grep "nothing was deployed.*/root/typo/named.conf.local"'
for each in $all; do check "$each probes the zone" "$each" "set -e; $(recipe_block services.md BIND 3)"; done
check "a wrong address is rolled back" n1 'cp -a /srv/bind /root/wrong && sed -i s/192.0.2.1/198.51.100.1/ /root/wrong/db.test &&
    pmxcfs deploy named /root/wrong | grep "the probe failed.*is back at revision"'
same_as /srv/bind /etc/bind

# try_recipe TITLE NAME COMMAND: its first block is for each host, and its second deploys what the command then finds
try_recipe() {
    log "$1"
    for each in $all; do check "it is shared on $each" "$each" "set -e; $(recipe_block services.md "$1" 1)"; done
    check "a change is deployed" n2 "set -e; $(recipe_block services.md "$1" 2)"
    everywhere "it has taken effect" "$3"
    for each in $all; do on "$each" "pmxcfs unshare $2" >/dev/null; done
}
try_recipe HAProxy haproxy 'curl -s 127.0.0.1:8081 | grep "Welcome to nginx"'
try_recipe dnsmasq dnsmasq 'dig +short -p 5302 @127.0.0.1 printer.test | grep -x 10.0.0.20'
try_recipe nftables nftables 'nft list ruleset | grep "dport 23 drop"'

log "a git checkout"
check "the recipe works" n1 "set -e; git config --global user.name Alice; git config --global user.email alice@example.org
    $(recipe deploy.md 'A git checkout')"
# Only the copies follow the rules.
on n1 'chgrp www-data /srv/web/nginx/passwords && chmod 640 /srv/web/nginx/passwords'
same_as /srv/web/nginx /etc/nginx
everywhere "the site asks for its password" "$(serves change-me 200) && $(serves other 401)"
everywhere "the secrets are private" 'stat -c "%a %U:%G" /etc/nginx/site.key /etc/nginx/passwords | xargs |
    grep -x "600 root:root 640 root:www-data"'
check "all hosts show the commit" n3 "pmxcfs shares | grep \"commit $(on n1 'git -C /srv/web rev-parse --short=12 HEAD').*by root on n1\""
check "a checkout that is behind is refused" n1 'cd /srv/web && git clone -q . /root/behind &&
    echo "# later" >>nginx/nginx.conf && git commit -qam Later && pmxcfs deploy nginx nginx &&
    pmxcfs deploy nginx /root/behind/nginx 2>&1 | grep "lacks commit"'

log "an Ansible playbook"
on n1 'mkdir /root/play && cd /srv/web/nginx && cp sites-available/site site.pem site.key /root/play &&
    echo "alice:$(openssl passwd -6 played)" >/root/play/passwords'
recipe deploy.md 'An Ansible playbook' | on n1 'cat >/root/play/site.yml'
# Right after the deploy that removes the site, the playbook would seem to undo that.
check "the share leaves git" n1 'pmxcfs deploy --force nginx /root/packaged &&
    echo "# plain" >>/root/packaged/nginx.conf && pmxcfs deploy nginx /root/packaged'
check "the recipe works" n1 "$(play /root/play/site.yml)"
same_as /srv/nginx /etc/nginx
everywhere "the site has the new password" "$(serves played 200)"
check "a second run changes nothing" n1 "$(play /root/play/site.yml) && grep changed=0 /root/play.log"
check "another node deploys" n2 'pmxcfs deploys get nginx /root/other && echo "# other" >>/root/other/nginx.conf && pmxcfs deploy nginx /root/other'
check "the playbook does not undo that" n1 "! $(play /root/play/site.yml) && grep 'would undo the change' /root/play.log &&
    grep '# other' /etc/nginx/nginx.conf"

log "a package adds a file"
for each in $all; do on "$each" 'ln -s /dev/null /etc/nginx/modules-enabled/40-packaged.conf'; done
await 60 "that is an edit" n1 "$(state nginx n2 edited)"
check "the guide's steps end it" n2 "mv /root/other /srv/nginx
    $(recipe deploy.md 'After a package upgrade' | sed s/50-mod-stream/40-packaged/)"
everywhere "all keep the file, and are current" 'test -L /etc/nginx/modules-enabled/40-packaged.conf &&
    pmxcfs shares | grep -E "^nginx +$(hostname) +current"'

log "scripts"
for each in $all; do check "they are shared on $each" "$each" "set -e; $(recipe_block locks.md 'Share scripts' 1)"; done
check "they are deployed" n2 'mkdir scripts && printf "#!/bin/sh\necho ran\n" >scripts/job && chmod 755 scripts/job &&
    install -m 600 /etc/hosts scripts/password && pmxcfs deploy scripts ./scripts'
everywhere "a user runs one, and reads no password" \
    'runuser -u nobody -- /opt/scripts/job && ! runuser -u nobody -- cat /opt/scripts/password'

log "files that belong to each host"
for each in $all; do
    check "keepalived on $each" "$each" "set -e; $(recipe services.md 'keepalived, with a value for each host' | sed "s/eth0/host0/; s/priority 100/priority 10${each#n}/")"
    check "cron on $each" "$each" "set -e; touch /etc/cron.d/of-$each; $(recipe_block services.md cron 1)"
done
await 30 "the highest priority gets the address" n3 'ip address | grep 10.0.0.101'
for each in n1 n2; do await 30 "no other host keeps it" $each '! ip address | grep 10.0.0.101'; done
check "a change is deployed" n1 'pmxcfs deploys get keepalived /root/keepalived && sed -i s/0.101/0.102/ /root/keepalived/keepalived.conf &&
    pmxcfs deploy keepalived /root/keepalived'
await 30 "the same host gets the new address" n3 'ip address | grep 10.0.0.102'
everywhere "each has its own priority" 'grep -x "priority 10$(hostname | tr -d n)" /etc/keepalived/local.conf'
check "a job is deployed" n2 "set -e; $(recipe_block services.md cron 2)"
everywhere "it is next to the host's own" 'test -e /etc/cron.d/cluster-backup -a -e /etc/cron.d/of-$(hostname)'
check "another one follows" n2 'echo "* * * * * root touch /run/cron-ran" >/srv/cron/cluster-mark && pmxcfs deploy cron /srv/cron'

log "a certificate"
start_acme_server
block() { recipe_block services.md 'A certificate' "$1"; }
check "one node gets it" n1 "set -e; $(block 1; block 2)"
for each in $all; do check "it is shared on $each" "$each" "set -e; $(block 3 | sed '/postconf/d; s/ --unit postfix//')"; done
check "a site uses it" n1 "set -e; $(block 4)"
shown='openssl s_client -connect 127.0.0.1:443 -servername www.example.org </dev/null | openssl x509 -noout -issuer -fingerprint'
uses_it="test \"\$($shown)\" = \"\$(openssl x509 -noout -issuer -fingerprint -in /etc/pve/tls/site.pem)\" && $shown | grep Pebble"
everywhere "nginx has it" "$uses_it"
everywhere "the site keeps port 80" 'curl -sf -H "Host: www.example.org" 127.0.0.1 | grep "Welcome to nginx"'
on n2 'ln -s /dev/null /etc/nginx/modules-enabled/50-packaged.conf'
check "another node renews it" n3 'sed /checkend/d /opt/scripts/renew >/root/renew && pmxcfs lock renew -- sh -e /root/renew && pmxcfs shares wait tls'
everywhere "nginx has the new one" "$uses_it"
check "the renewal has left a package's link alone" n2 'rm /etc/nginx/modules-enabled/50-packaged.conf'
everywhere "cron has run the job meanwhile" 'test -e /run/cron-ran'
check "the site does without it again" n1 'rm /srv/site/conf.d/tls.conf && pmxcfs deploy nginx /srv/site'
for each in $all; do on "$each" 'pmxcfs unshare tls' >/dev/null; done

seed=${PACKAGES_SEED:-1} rounds=${PACKAGES_ROUNDS:-24}
log "campaign with seed $seed"
# pick WORD...: sets $picked
pick() {
    seed=$(((seed * 1103515245 + 12345) % 2147483648))
    shift $((seed / 65536 % $#))
    picked=$1
}
# prepare_source HOST MARK: in /root/MARK. Its first and its last file and a link have the mark, so a mix of two shows.
prepare_source() {
    case $2 in
        good-*) text="return 200 $2;" ;;
        typo-*) text="retrun 200 $2;" ;;
        wrong-*) text="return 500 $2;" ;;
        # It fails on n3 alone, so other nodes may have to go back.
        partly-*) text="if (\$hostname = n3) { return 500; } return 200 $2;" ;;
    esac
    on "$1" "cp -a /root/base /root/$2 && cd /root/$2 && echo $2 | tee a-mark >z-mark && ln -sfn $2 link-mark &&
        echo 'server { listen 8080; $text }' >conf.d/site.conf"
}
# start_deploy HOST MARK: its output and its exit code go into files beside the source
start_deploy() {
    on "$1" "systemd-run --quiet --unit deploy-$2 sh -c \
        'pmxcfs deploy --allow outdated --timeout 400 nginx /root/$2 >/root/$2.log 2>&1 & echo \$\$! >/root/$2.pid; wait \$\$!; echo \$\$? >/root/$2.code'"
}
# await_deploy HOST MARK: sets $code, which is empty if the command has ended with its host
await_deploy() {
    await 450 "the deploy $2 ends" "$1" "! systemctl is-active --quiet deploy-$2"
    code=$(on "$1" "cat /root/$2.code 2>/dev/null || true")
    case $2:$code in
        good-*:0) last_good=$2 maybe="" ;;
        # It may have begun, and the nodes may finish it.
        good-*) maybe="$maybe $2" ;;
        *:0) fail "the bad deploy $2 has succeeded" ;;
    esac
}
# at_rest: all hosts run the last deploy that has succeeded, or a later good one whose command could not tell
at_rest() {
    for each in $all; do await 120 "$each has quorum" "$each" "$mounted && $quorate"; done
    await 400 "the rollout ends" n1 'test "$(pmxcfs shares | grep -cE "^nginx +n. +current")" = 3 &&
        { test ! -e /etc/pve/priv/pmxcfs-rollouts/nginx.tmp.5 || grep is_ended.:true /etc/pve/priv/pmxcfs-rollouts/nginx.tmp.5; }'
    mark=$(on n1 'cat /etc/nginx/a-mark')
    echo "$last_good $maybe" | tr ' ' '\n' | grep -qx "$mark" || fail "at rest, n1 has $mark instead of $last_good"
    everywhere "all run $mark" "curl -s 127.0.0.1:8080 | grep -x $mark && grep -x $mark /etc/nginx/z-mark"
    last_good=$mark maybe=""
}

for each in $all; do on "$each" 'cp -a /etc/nginx /root/base'; done
prepare_source n1 good-0
check "the first site is deployed" n1 'pmxcfs deploy nginx /root/good-0'
last_good=good-0 maybe=""
for each in $all; do
    on "$each" 'cat >/usr/local/bin/note-marks && chmod +x /usr/local/bin/note-marks' <<'END'
#!/bin/sh
cd /etc/nginx && echo "$1 $(cat a-mark) $(readlink link-mark) $(cat z-mark)" >>/var/log/marks
END
    on "$each" 'mkdir /etc/systemd/system/nginx.service.d && cat >/etc/systemd/system/nginx.service.d/note.conf' <<'END'
[Service]
ExecStartPre=/usr/local/bin/note-marks start
ExecReload=/usr/local/bin/note-marks reload
END
    check "$each probes the site" "$each" "systemctl daemon-reload && systemctl restart nginx &&
        pmxcfs share nginx /etc/nginx --probe 'curl --fail --silent 127.0.0.1:8080'"
done

state_dir=/var/lib/pmxcfs-shares/nginx
for round in $(seq "$rounds"); do
    pick good good good typo wrong partly && new=$picked-$round
    pick kill-deploy kill-deploy kill-watch kill-watch kill-both power-cut twice && fault=$picked
    [ $((round % 8)) != 4 ] || fault=off
    pick check lock switch reload probe && step=$picked
    # shellcheck disable=SC2086 # one word per host
    pick $all && deployer=$picked
    case $step in
        check) sign=$state_dir/staged ;;
        lock) sign=/etc/pve/priv/lock/pmxcfs-watch@nginx ;;
        switch) sign=/etc/pve/priv/pmxcfs-rollouts/nginx.tmp.0 ;;
        reload) sign=$state_dir/trial ;;
        probe) sign=/run/systemd/system/pmxcfs-probe@nginx.service.d/zz-turn.conf ;;
    esac
    other=$(echo "$all" | sed "s/$deployer//" | awk '{ print $1 }')
    echo "   round $round: $new from $deployer, $fault at step '$step'"
    case $fault in
        off)
            poweroff "$other" 120
            for new in "good-$round-a" "wrong-$round-b" "good-$round-c"; do
                prepare_source "$deployer" "$new"
                start_deploy "$deployer" "$new"
                await_deploy "$deployer" "$new"
            done
            [ "$last_good" = "$new" ] || fail "no deploy works without $other"
            start_host "$other" ;;
        twice)
            prepare_source "$deployer" "$new"
            prepare_source "$other" "good-$round-rival"
            start_deploy "$deployer" "$new"
            start_deploy "$other" "good-$round-rival"
            await_deploy "$deployer" "$new"
            # If both succeed, either may have been the later one.
            earlier=$last_good
            await_deploy "$other" "good-$round-rival"
            [ "$earlier" != "$new" ] || maybe="$maybe $earlier" ;;
        *)
            prepare_source "$deployer" "$new"
            start_deploy "$deployer" "$new"
            # A typo never gets beyond the check.
            await_file 15 $sign || found=$deployer
            case $fault in kill-deploy | kill-both) on "$deployer" "kill -KILL \$(cat /root/$new.pid)" 2>/dev/null || true ;; esac
            case $fault in
                kill-watch | kill-both) on "$found" 'systemctl kill --signal KILL --kill-whom main pmxcfs-watch@nginx' || true ;;
                power-cut) power_cut "$found"; start_host "$found" ;;
            esac
            await_deploy "$deployer" "$new" ;;
    esac
    at_rest
done
for each in $all; do
    check "$each has never read a mix" "$each" "grep -q ^reload /var/log/marks && ! awk '\$2 != \$3 || \$3 != \$4' /var/log/marks | grep ."
    check "it never started on bad files, nor reloaded a typo" "$each" \
        'grep "^start good" /var/log/marks && ! grep -E "^start (wrong|typo)|^reload typo" /var/log/marks'
done
healthy

log "a lost host"
check "n2 makes a full backup" n2 'pmxcfs backup /root/pve.tar.gz'
mv "$dir/n2/root/root/pve.tar.gz" "$dir"
poweroff n2 90
fresh 2
mv "$dir/pve.tar.gz" "$dir/n2/root/root"
check "packages install" n2 "$install bind9 bind9-dnsutils curl nginx python3"
check "it is restored" n2 'pmxcfs restore-host /root/pve.tar.gz'
await 120 "it serves the last deploy" n2 "curl -s 127.0.0.1:8080 | grep -x $last_good"
rolled_out nginx
on n1 'cp -a /etc/nginx /root/last'
same_as /root/last /etc/nginx
