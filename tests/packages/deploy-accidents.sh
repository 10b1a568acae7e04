# What goes wrong around deploys in a week's work, with Debian's own programs: sources, edits, ways back, and lost hosts.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts bind9 bind9-dnsutils curl git keepalived nginx openssl python3

# refused WHAT HOST COMMAND TEXT: the command fails with that text, and no share changes
refused() {
    check "$1" "$2" "before=\$(pmxcfs shares | grep revision); ($3) >/root/said 2>&1; code=\$?; cat /root/said
        test \$code != 0 && grep -q -- \"$4\" /root/said && test \"\$before\" = \"\$(pmxcfs shares | grep revision)\""
}
answers() { echo "curl -sk -o /dev/null -w '%{http_code}' -u alice:$1 https://127.0.0.1/ | grep -x 200"; }
all_current() { await 90 "$1 is current everywhere" n1 "test \$(pmxcfs shares | grep -cE '^$1 +n. +current') = 3"; }
# old_recipe TITLE: as the manual of the last release has it
old_recipe() { git show "$last_commit:docs/deploy.md" | sed -n "/^##* $1\$/,/^#/s/^    //p"; }
identity='git config --system user.name Alice && git config --system user.email alice@example.org &&
    git config --system protocol.file.allow always && git config --system safe.directory "*"'
as_alice() { echo "runuser -u alice -- sh -ec 'cd; umask 022; $1'"; }

log "the recipes of the last release"
for each in $all; do check "nginx on $each" "$each" "set -e; $(old_recipe 'Take over \/etc\/nginx')"; done
bind=$(old_recipe 'Take over \/etc\/bind')
check "BIND on n1" n1 "set -e; $bind"
for each in n2 n3; do
    refused "$each does not lose its key unasked" "$each" "set -e; $bind" "'rndc.key' differs on $each.*--allow edits"
    check "the changelog's step works" "$each" "set -e; $(echo "$bind" | sed 's/--adopt/& --allow edits/')"
done
check "a zone is deployed" n1 "pmxcfs deploys get named /srv/bind && cd /srv/bind &&
    printf '\$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 192.0.2.1\n' >db.test &&
    echo 'zone example.test { type primary; file \"/etc/bind/db.test\"; };' >>named.conf.local && pmxcfs deploy named ."
check "a git checkout with its script" n1 "set -e; $identity; $(old_recipe 'A git checkout')"
everywhere "the site is served" "$(answers change-me)"

log "a checkout of a user"
on n1 'useradd --create-home alice && cp -r /srv/web/.git /srv/origin.git && chmod -R a+rX /srv/origin.git'
check "she clones it" n1 "$(as_alice 'git clone -q /srv/origin.git web; chmod 600 web/nginx/site.key')"
mine=/home/alice/web/nginx
refused "git has opened the password file" n1 "pmxcfs deploy nginx $mine" "more users could read 'passwords'"
recipe deploy.md 'A git checkout' | grep -E '^(\*.key|passwords) ' | on n1 "runuser -u alice -- tee $mine/.pmxcfs-deploy" >/dev/null
check "with the manual's rules, it is deployed" n1 "$(as_alice 'cd web; echo "alice:$(openssl passwd -6 hers)" >nginx/passwords
    echo .env >.gitignore; git add -A; git commit -qm Rules') && SUDO_USER='alice
forged' pmxcfs deploy nginx $mine"
everywhere "the workers read the passwords, and no other user does" "$(answers hers) && ! runuser -u nobody -- cat /etc/nginx/passwords"
refuse "the user's name forges no line" n2 '{ pmxcfs shares; pmxcfs deploys nginx; } | grep ^forged'
refused "a directory of mktemp" n1 "top=\$(mktemp -d) && cp -r $mine/. \$top && pmxcfs deploy nginx \$top" "fewer users could read './'"
refused "a clone under umask 027" n1 "umask 027 && git clone -q $mine/.. /root/closed && pmxcfs deploy nginx /root/closed/nginx" "fewer users could read"
refused "a file that git ignores" n1 "echo secret >$mine/.env && pmxcfs deploy nginx $mine" "git ignores .*\.env"
on n1 "rm $mine/.env"
refused "a key behind a byte order mark" n1 "printf '\357\273\277' | cat - $mine/site.key >$mine/marked && pmxcfs deploy nginx $mine" "private key in"
check "the frame of a key is none" n1 "sed -n '1p;\$p' $mine/site.key >$mine/marked && pmxcfs deploy --dry-run nginx $mine && rm $mine/marked"

log "clones"
check "access rules are in a submodule" n1 "$(as_alice 'git init -q rules; echo "deny all;" >rules/admin; git -C rules add .; git -C rules commit -qm Deny
    cd web; git submodule -q add /home/alice/rules nginx/rules; git commit -qm Submodule')"
refused "a clone without it" n1 "git clone -q $mine/.. /root/partial && pmxcfs deploy nginx /root/partial/nginx" "submodule .* is not checked out"
check "a clone of depth 1 is deployed" n1 "git clone -q --depth 1 --recurse-submodules file://${mine%/*} /root/shallow &&
    pmxcfs deploy nginx /root/shallow/nginx"
check "another node names what that has changed" n3 'pmxcfs deploys diff nginx | grep "^create  rules/admin"'

log "edits"
module='mkdir -p modules-enabled && ln -s /dev/null modules-enabled/50-packaged.conf'
for each in $all; do on "$each" "cd /etc/nginx && $module"; done
on n2 'pmxcfs deploys get nginx /root/site && echo "# one line" >>/root/site/nginx.conf' >/dev/null
refused "a package's link stops a deploy" n2 'pmxcfs deploy nginx /root/site' "modules-enabled.*' was added or changed on n1"
on n3 'systemctl restart pmxcfs-watch@nginx'
await 30 "it is still an edit after a restart of the watch" n1 "$(state nginx n3 edited)"
rested nginx
check "a restart of the watch leaves it" n3 'test -L /etc/nginx/modules-enabled/50-packaged.conf'
check "once the source has it, nothing asks" n2 "cd /root/site && $module && pmxcfs deploy nginx ."
for each in n1 n3; do on $each 'cp /etc/nginx/sites-enabled/default /etc/nginx/sites-enabled/default~'; done
refused "an editor's backup stops a deploy" n2 'pmxcfs deploy nginx /root/site' "default~' was added or changed on n1"
check "with consent, the same files repair both copies" n2 'pmxcfs deploy --allow edits nginx /root/site'
everywhere "nginx can restart" "test ! -e /etc/nginx/sites-enabled/default~ && systemctl restart nginx && $(answers hers)"
for each in n1 n2; do
    on $each "printf 'vrrp_instance site {\n interface host0\n virtual_router_id 1\n priority 10${each#n}\n virtual_ipaddress {\n  10.0.0.101\n }\n}\n' \
        >/etc/keepalived/keepalived.conf"
done
check "keepalived is adopted on one host" n1 'pmxcfs share keepalived /etc/keepalived --adopt'
refused "the next keeps its own priority" n2 'pmxcfs share keepalived /etc/keepalived --adopt' "'keepalived.conf' differs on n2"
on n1 'pmxcfs unshare keepalived' >/dev/null

log "scripts, and the ways back"
for each in $all; do check "they are shared on $each" "$each" "set -e; $(recipe_block locks.md 'Share scripts' 1)"; done
check "one imports a module" n1 'mkdir scripts && cd scripts && echo "import helper" >job.py && echo "# hunter2" >helper.py &&
    pmxcfs deploy scripts . && python3 /opt/scripts/job.py && test -d /opt/scripts/__pycache__ && pmxcfs backup /root/first.db'
check "twelve deploys follow, and none asks" n1 'cd scripts && for number in $(seq 12); do
    echo "# $number" >helper.py && pmxcfs deploy scripts . || exit 1; done'
check "an undo returns to the first" n2 'pmxcfs deploys undo scripts "$(pmxcfs deploys scripts | tail -n 13 | awk "{ print \$1; exit }")" &&
    grep hunter2 /opt/scripts/helper.py'
check "its secret is forgotten" n1 'pmxcfs deploy --allow outdated scripts scripts && pmxcfs history forget --yes scripts &&
    ! grep -rs hunter2 /etc/pve/priv /var/lib/pmxcfs-shares'
check "a backup brings it back" n1 'pmxcfs replace --yes /root/first.db scripts && pmxcfs shares wait scripts'
everywhere "all have its files" 'grep hunter2 /opt/scripts/helper.py'
check "the file is closed" n1 'chmod 600 scripts/helper.py && pmxcfs deploy --allow outdated scripts scripts'
refused "the backup does not open it" n1 'pmxcfs replace --yes /root/first.db scripts' "more users could read './helper.py'"
on n3 'systemctl stop pmxcfs-watch@scripts'
check "a timeout says for whom it has waited" n1 'touch scripts/more; pmxcfs deploy --timeout 2 scripts scripts | grep "it needs.*n3 (unwatched)"'
check "Ctrl-C says that the deploy continues" n1 'timeout --foreground --signal INT 4 pmxcfs deploy scripts scripts 2>&1 | grep "interrupted; the deploy continues"'
on n3 'systemctl start pmxcfs-watch@scripts'
all_current scripts

log "a unit that is not enabled, and exits with 0"
check "it is shared" n1 "printf '[Service]\nExecStart=sh -c \"grep -q quit /srv/app/conf || exec sleep infinity\"\n' >/etc/systemd/system/loose.service &&
    mkdir /srv/app && echo fine >/srv/app/conf && systemctl start loose && pmxcfs share app /srv/app --adopt --unit loose &&
    cp -a /srv/app /root && echo quit >/root/app/conf"
check "it runs after the rollback" n1 '! pmxcfs deploy app /root/app && systemctl is-active loose'
check "and also if the watch is killed in that turn" n1 'echo quit again >/root/app/conf && mkdir /etc/systemd/system/loose.service.d &&
    printf "[Service]\nExecStopPost=sh -c \"if grep -q quit /srv/app/conf && mkdir /run/once; then systemctl kill --signal KILL --kill-whom main pmxcfs-watch@app; fi; true\"\n" \
        >/etc/systemd/system/loose.service.d/kill.conf && systemctl daemon-reload &&
    ! pmxcfs deploy app /root/app && test -d /run/once && grep fine /srv/app/conf && systemctl is-active loose'
on n1 'pmxcfs unshare app' >/dev/null
healthy

# reinstall HOST: n2 is a new host with the programs, and has a backup that this host has made
reinstall() {
    check "$1 makes a full backup" "$1" 'pmxcfs backup /root/pve.tar.gz'
    mv "$dir/$1/root/root/pve.tar.gz" "$dir"
    poweroff n2 90
    fresh 2
    mv "$dir/pve.tar.gz" "$dir/n2/root/root"
    check "packages install" n2 "$install bind9 bind9-dnsutils curl nginx"
}
# has_nothing: nobody takes n2 for a node of the shares
has_nothing() {
    await 90 "n2 shares nothing" n1 "$(state scripts n2 not-shared) && ! pmxcfs shares | grep -E '^[a-z]+ +n2 ' | grep -v not-shared"
    check "no deploy waits for it" n1 'date +%N >scripts/more && pmxcfs deploy --timeout 20 scripts scripts'
}

log "a host is restored, with /etc/bind adopted"
reinstall n2
check "from its own backup" n2 'pmxcfs restore-host /root/pve.tar.gz'
await 120 "it serves the zone" n2 'dig +short @127.0.0.1 ns.example.test | grep -x 192.0.2.1'
check "the next deploy reaches it" n1 'sed -i s/2.1$/2.2/ /srv/bind/db.test && pmxcfs deploy named /srv/bind'
everywhere "all serve that" 'dig +short @127.0.0.1 ns.example.test | grep -x 192.0.2.2'

log "a host is restored from the backup of another"
reinstall n1
check "it is restored" n2 'pmxcfs restore-host /root/pve.tar.gz'
has_nothing

log "a host is installed again, and added"
check "it has shared something" n2 "set -e; $(recipe_block locks.md 'Share scripts' 1)"
reinstall n1
join n2 n1 'pvecm readd'
has_nothing
