# Good and bad saves for nginx, which reads two shares, mixed with faults. The seed decides which; their timing is not repeatable.
# shellcheck shell=sh # sourced by tests/packages.sh

. tests/packages/lib/services.sh
three_hosts curl nginx python3

seed=${PACKAGES_SEED:-1} rounds=${PACKAGES_ROUNDS:-24}
log "campaign with seed $seed"
# pick WORD...: sets $picked
pick() {
    seed=$(((seed * 1103515245 + 12345) % 2147483648))
    shift $((seed / 65536 % $#))
    picked=$1
}

# Each kind of bad files gets one step further: to the check, to nginx's own probe, and into service.
save() { # HOST KIND
    case $2 in
        good) text="listen 8080; return 200 good-$round;" last_good=$round ;;
        # A file of the other share gets a new name. Neither share works beside the old copy of the other.
        renamed)
            await 90 "$1 renames" "$1" "cd /etc/pve/tls && { mv ${included:?} name-$round || test -e name-$round; }"
            text="listen 8080; return 200 good-$round;" last_good=$round included=name-$round ;;
        typo) text="listen 8080; retrun 200 typo-$round;" ;;
        busy) text="listen 8080; listen 8099; return 200 busy-$round;" ;;
        wrong) text="listen 8080; return 500 wrong-$round;" ;;
    esac
    await 90 "$1 saves" "$1" "echo 'server { $text ${included:+include /etc/nginx/tls/$included;} }' | cat >/etc/pve/nginx/site.conf"
}

round=0
included=""
on n1 'mkdir /etc/pve/nginx /etc/pve/tls && echo "# in place of a certificate" >/etc/pve/tls/name-0'
save n1 good
for each in $all; do
    on "$each" 'mkdir /etc/systemd/system/nginx.service.d && cat >/etc/systemd/system/nginx.service.d/note.conf' <<'END'
[Service]
ExecStartPre=
ExecStartPre=sh -c 'cat /etc/nginx/cluster/site.conf >>/var/log/started-with'
ExecReload=sh -c 'cat /etc/nginx/cluster/site.conf >>/var/log/reloaded-with'
END
    on "$each" 'cat >/etc/systemd/system/busy.service' <<'END'
[Service]
ExecStart=python3 -m http.server 8099 --directory /var/empty
[Install]
WantedBy=multi-user.target
END
    check "nginx is shared" "$each" "set -e; systemctl daemon-reload; systemctl enable --now busy
        $(recipe services.md 'Editing in the mount') --probe 'curl --fail --silent 127.0.0.1:8080'
        pmxcfs share tls /etc/nginx/tls --unit nginx
        systemctl restart nginx"
done
included=name-0
save n1 good
rolled_out nginx

# stay_off HOST: it misses several changes
stay_off() {
    poweroff "$1" 120
    writer=$(echo "$all" | sed "s/$1//" | awk '{ print $1 }') number=$round
    for round in "$number-a" "$number-b"; do
        save "$writer" renamed
        on "$writer" 'pmxcfs shares wait --timeout 300 nginx' >"$dir/wait.log" 2>&1 ||
            { cat "$dir/wait.log" >&2; fail "the rollout does not end without $1"; }
    done
    round=$number kind=renamed
    start_host "$1"
}

ip address add 10.0.0.100/24 dev hosts
touch "$dir/running.log"
# The client notes each time how many nodes have served good files.
while [ -e "$dir/running.log" ]; do
    curl --noproxy '*' --silent --parallel --connect-timeout 1 --max-time 5 --write-out '\n' "http://${network}[1-3]:8080/" 2>/dev/null |
        grep -o good | wc -l
    sleep 0.2
done >"$dir/client.log" &
client=$!

state_dir=/var/lib/pmxcfs-shares/nginx
for round in $(seq "$rounds"); do
    pick good renamed renamed typo busy wrong && kind=$picked
    pick reboot power-cut kill kill kill cut-off restart && fault=$picked
    [ $((round % 8)) != 4 ] || fault=off
    pick lock check reload probe && step=$picked
    # shellcheck disable=SC2086 # one word per host
    pick $all && victim=$picked
    case $step in
        lock) sign=/etc/pve/priv/lock/pmxcfs-watch@nginx ;;
        check) sign=$state_dir/staged ;;
        reload) sign=$state_dir/trial ;;
        probe) sign=/run/systemd/system/pmxcfs-probe@nginx.service.d/zz-turn.conf ;;
    esac
    save "$victim" "$kind"
    # A typo never gets beyond the check, and the lock of an earlier victim can hold a rollout up.
    if ! await_file 25 $sign; then
        step=rest
    elif [ $step != lock ]; then
        victim=$found
    fi
    echo "   round $round: $kind files, $fault on $victim at step '$step'"
    case $fault in
        reboot) poweroff "$victim" 120; start_host "$victim" ;;
        power-cut) power_cut "$victim"; start_host "$victim" ;;
        off) stay_off "$victim" ;;
        kill)
            pick nginx tls
            on "$victim" "systemctl kill --signal KILL --kill-whom main pmxcfs-watch@$picked" || true ;;
        restart) on "$victim" 'systemctl restart pve-cluster' ;;
        cut-off)
            on "$victim" 'ip link set host0 down'
            await 90 "$victim has lost quorum" "$victim" "! $quorate"
            on "$victim" 'ip link set host0 up' ;;
    esac
    for each in $all; do await 120 "$each has quorum" "$each" "$mounted && $quorate"; done
    # Half of the saves meet a rollout that has not recovered yet.
    pick rest hurry
    [ "$picked" = rest ] || [ "$round" = "$rounds" ] || continue
    on n1 'pmxcfs shares wait --timeout 300 nginx' >"$dir/wait.log" 2>&1 && code=0 || code=$?
    [ "$code" = 0 ] || [ "$code" = 1 ] || { cat "$dir/wait.log" >&2; fail "the rollout does not end"; }
    if [ "$kind" = good ] || [ "$kind" = renamed ]; then
        on n2 'pmxcfs shares retry nginx && pmxcfs shares wait --timeout 300 nginx' >"$dir/wait.log" 2>&1 ||
            { cat "$dir/wait.log" >&2; fail "good files are not rolled out after a retry"; }
        wanted="good-$last_good\$"
    else
        [ "$code" = 1 ] || fail "bad files were rolled out"
        wanted=good-
    fi
    for each in $all; do
        on "$each" "curl -s 127.0.0.1:8080 | grep -q ^$wanted && grep -q good- /etc/nginx/cluster/site.conf" ||
            fail "at rest, $each does not have the right files"
    done
done

round=last
save n1 good
rolled_out nginx
rolled_out tls
rm "$dir/running.log"
wait $client
ip address del 10.0.0.100/24 dev hosts
for each in $all; do
    check "$each runs the last good files" "$each" 'curl -s 127.0.0.1:8080 | grep -x good-last'
    check "its other copy has the last name" "$each" "ls /etc/nginx/tls | xargs | grep -x $included"
    check "it never started on bad files" "$each" 'grep good- /var/log/started-with && ! grep -v good- /var/log/started-with'
    check "it never reloaded a typo" "$each" 'grep good- /var/log/reloaded-with && ! grep typo- /var/log/reloaded-with'
done
healthy
sort "$dir/client.log" | uniq -c | awk '{ print "   the client has reached " $2 " nodes " $1 " times" }'
! grep -qx 0 "$dir/client.log" || fail "the client could not reach any node"
