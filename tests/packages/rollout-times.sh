# Measures on three hosts: deploys beside a playbook and beside cp -a, and rollouts of files that are saved in the mount.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts ansible-core curl nginx python3

# timed WHAT HOST COMMAND: sets $took, in milliseconds
timed() {
    took=$(on "$2" "start=\$(date +%s%3N) && { $3; } >/root/timed.log 2>&1 && echo \$((\$(date +%s%3N) - start))") ||
        { on "$2" 'tail /root/timed.log' >&2; fail "$1"; }
    echo "   $1: $took ms, at a load of $(cut -d ' ' -f 1 /proc/loadavg)"
}
# compare WHAT TIME OTHER_TIME
compare() {
    awk -v what="$1" "BEGIN { printf \"   => %s: $2 ms / $3 ms = %.2f\\n\", what, $2 / $3 }"
}
site=0
# change_site WHAT COMMAND: sets $took to the median of three runs. A first one opens Ansible's SSH connections.
change_site() {
    times=""
    for run in warm-up 1 2 3; do
        site=$((site + 1))
        on n1 "echo 'server { listen 8081; return 200 $site; }' >/root/nginx/conf.d/site.conf"
        timed "$1 ($run)" n1 "$2"
        [ $run = warm-up ] || times="$times $took"
        everywhere "all serve it" "curl -s 127.0.0.1:8081 | grep -x $site" >/dev/null
    done
    # shellcheck disable=SC2086 # one word per run
    took=$(printf '%s\n' $times | sort -n | sed -n 2p)
}

log "one file for nginx: a deploy"
for each in $all; do check "it is shared" "$each" "set -e; $(recipe deploy.md 'Take over \/etc\/nginx')"; done
on n1 'cp -a /etc/nginx /root/nginx'
change_site "with 3 s to stay up" 'pmxcfs deploy nginx /root/nginx'
deploy_with_wait=$took
quick=/etc/systemd/system/pmxcfs-watch@nginx.service.d
for each in $all; do
    on "$each" "mkdir $quick && printf '[Service]\nExecStart=\nExecStart=/usr/bin/pmxcfs rollout --stay-up 0 nginx\n' >$quick/quick.conf &&
        systemctl daemon-reload && systemctl restart pmxcfs-watch@nginx"
done
everywhere "the watches are back" 'test "$(pmxcfs shares | grep -cE "^nginx +n. +current")" = 3'
change_site "without that wait" 'pmxcfs deploy nginx /root/nginx'
deploy=$took
for each in $all; do check "it is unshared" "$each" "pmxcfs unshare nginx && rm -r $quick && systemctl daemon-reload"; done
on n1 'rm /etc/pve/nginx'

log "the same with a playbook, which gathers no facts, and uses pipelining"
on n1 'cat >/root/serial.yml' <<'END'
- hosts: all
  serial: 1
  tasks:
    - copy: {src: /root/nginx/conf.d/site.conf, dest: /etc/nginx/conf.d/site.conf, mode: "0644"}
    - command: nginx -t -q
    - systemd: {name: nginx, state: reloaded}
END
change_site "without a wait" "$(play /root/serial.yml)"
compare "a deploy against the playbook, without the wait" "$deploy" "$took"
on n1 'echo "    - shell: sleep 3 && systemctl is-active nginx" >>/root/serial.yml'
change_site "with 3 s to stay up" "$(play /root/serial.yml)"
compare "a deploy against the playbook, with the wait" "$deploy_with_wait" "$took"

log "10,000 files of 1 KiB: cp -a"
copied=0 synced=0
for each in $all; do
    on "$each" 'mkdir /dev/shm/many && head -c 10240000 /dev/urandom | split -a 4 -d -b 1024 - /dev/shm/many/ && sync'
    timed "on $each" "$each" 'cp -a /dev/shm/many /srv/copied'
    copied=$((copied + took)) synced=$((synced + took))
    timed "its sync" "$each" 'sync -f /srv/copied'
    synced=$((synced + took))
done
sums='cat -- * | cksum'
for name in unchecked checked; do
    log "a deploy of them, without a unit, $name"
    [ $name = checked ] && option="--check true" || option=""
    for each in $all; do check "they are shared" "$each" "pmxcfs share $name /srv/$name --no-unit $option && sync"; done
    timed "all new" n1 "pmxcfs deploy $name /dev/shm/many"
    compare "against cp -a on one node after another" "$took" $copied
    compare "against that with a sync" "$took" $synced
    compare "against cp -a on one node" "$took" $((copied / 3))
    for run in 1 2 3; do
        timed "one changed" n1 "echo $name $run >/dev/shm/many/0000 && pmxcfs deploy $name /dev/shm/many"
    done
    everywhere "the copies are right" "cd /srv/$name && $sums | grep -x '$(on n1 "cd /dev/shm/many && $sums")'"
    # Its look at the copy would disturb the next runs.
    for each in $all; do on "$each" "systemctl stop pmxcfs-watch@$name"; done
done

# saved WHAT NAME COMMAND: runs the command on n1, and prints the time from its end to that of the rollout
saved() {
    on n1 "$3" || fail "$1"
    timed "$1" n1 "pmxcfs shares wait $2"
}

log "one file for nginx, saved in the mount"
for each in $all; do check "it is shared" "$each" "set -e; $(recipe services.md 'Editing in the mount')"; done
for run in 1 2 3; do
    saved "one site" nginx "echo 'server { listen 8080; return 200 $run; }' >/etc/pve/nginx/site.conf"
done

for count in 1000 10000; do
    name=files$count
    log "$count files, saved in the mount"
    for each in $all; do check "they are shared" "$each" "pmxcfs share $name /srv/$name --no-unit"; done
    # Nothing rolls out before all files are there.
    saved "all new" $name "pmxcfs lock pmxcfs-watch@$name -- python3 -c 'if True:
        import os
        for number in range($count):
            with open(f\"/etc/pve/$name/{number}.conf\", \"wb\") as file:
                file.write(os.urandom(1024))'"
    for run in 1 2 3; do saved "one changed" $name "echo $run >/etc/pve/$name/0.conf"; done
    for each in $all; do
        on "$each" "test \$(ls /srv/$name | wc -l) = $count && diff -r /etc/pve/$name /srv/$name &&
            awk '/VmHWM/ { print \"   peak memory of the watch on $each: \" \$2 \" KiB\" }' \
                /proc/\$(systemctl show --value -p MainPID pmxcfs-watch@$name)/status" || fail "the copy on $each differs"
    done
done
