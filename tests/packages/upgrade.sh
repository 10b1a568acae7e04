# Three hosts go from the last release to this one and back, one at a time, while all of them write and deploy.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh

in_sync="$mounted && $quorate && pvecm status --json | python3 -c 'import json, sys
health = json.load(sys.stdin)[\"health\"]
sys.exit(health[\"level\"] == \"fail\" and str(health))'"
serves() { echo "curl -s -m 5 127.0.0.1:8080 | grep -x $1"; }

# deploy_from HOST TEXT: all hosts then serve that text. The commands are those that both releases have.
deploy_from() {
    check "$1 deploys '$2'" "$1" "rm -rf /root/nginx && cp -a /etc/nginx /root/nginx &&
        echo 'server { listen 8080; return 200 $2; }' >/root/nginx/conf.d/site.conf && pmxcfs deploy nginx /root/nginx"
    [ "$(grep -cE '^(create|delete|write|adjust) ' "$dir/check.log")" = 1 ] || fail "it has changed more: $(cat "$dir/check.log")"
    everywhere "all serve it" "$(serves "$2")"
}

# change_to HOST DIRECTORY VERSION: installs the packages in that directory
change_to() {
    check "$1 gets $3" "$1" "cd /root && apt-get -q -y --no-install-recommends install --allow-downgrades ./$2/*.deb &&
        pmxcfs --version | grep -F $3"
    await 60 "$1 is in sync" "$1" "$in_sync"
    await 60 "$1 saves again" "$1" 'before=$(wc -l </root/saved) && sleep 1 && test "$(wc -l </root/saved)" -gt "$before"'
}

log "three hosts with the last release"
echo old >"$dir/archive"
for number in 1 2 3; do
    fresh $number
    mkdir "$dir/n$number/root/root/old" "$dir/n$number/root/root/new"
    cp "$dir/$released"/*.deb "$dir/n$number/root/root/old"
    cp "$target"/debian/*.deb "$dir/n$number/root/root/new"
    check "packages install" "n$number" \
        'apt-get -q -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io install /root/old/*.deb curl nginx python3'
done
old_version=$(on n1 'pmxcfs --version' | grep -oE '[0-9]+(\.[0-9]+){2}' | head -n 1)
check "the cluster is created" n1 'pvecm create upgrade'
await 30 "quorum of one" n1 "$quorate"
join n2 n1
join n3 n1
everywhere "quorum" "$quorate"
for each in $all; do
    check "$each shares nginx" "$each" 'pmxcfs share nginx /etc/nginx --adopt'
    # Each save is a new file, so none can hide the loss of another.
    on "$each" 'cat >/root/write' <<'END'
for number in $(seq 100000); do
    file=/etc/pve/load/$(hostname)-$number
    sh -c 'set -C && echo "$1" >"$1.tmp.$$" && exec mv "$1.tmp.$$" "$1"' - "$file" && echo "$file" >>/root/saved
    sleep 0.3
done
END
    on "$each" 'mkdir -p /etc/pve/load && touch /root/saved && systemd-run --quiet --unit write sh /root/write'
done
deploy_from n1 first

log "upgrade"
for changing in $all; do
    change_to "$changing" new "$own_version"
    deploy_from n1 "from-n1-after-$changing"
    deploy_from n3 "from-n3-after-$changing"
done
check "a deploy is undone" n2 'pmxcfs deploys undo nginx'
everywhere "all serve the one before it" "$(serves from-n1-after-n3)"
check "a large revision is deployed, which the last release cannot read" n2 \
    'pmxcfs deploys get nginx /root/large && head -c 2M /dev/urandom >/root/large/blob && pmxcfs deploy nginx /root/large'
blob=$(on n2 'sha256sum </root/large/blob')

log "back"
change_to n3 old "$old_version"
everywhere "all still serve" "$(serves from-n1-after-n3)"
check "the large revision is deployed again" n2 'pmxcfs deploy nginx /root/large'
rolled_out nginx
for changing in n2 n1; do
    deploy_from n3 "from-n3-before-$changing"
    deploy_from n1 "from-n1-before-$changing"
    change_to "$changing" old "$old_version"
done
deploy_from n2 last
everywhere "all have the large file" "sha256sum </etc/nginx/blob | grep -xF '$blob'"

for each in $all; do on "$each" 'systemctl stop write && cat /root/saved'; done >"$dir/saved.log"
for each in $all; do
    on "$each" 'xargs cat' <"$dir/saved.log" | cmp - "$dir/saved.log" || fail "$each lacks a save that has succeeded"
    check "$each lists no conflict" "$each" 'pmxcfs conflicts --json | grep -xF "[]"'
done
echo "   all hosts have all $(wc -l <"$dir/saved.log") saves"
