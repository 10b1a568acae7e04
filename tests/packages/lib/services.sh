# What the parts with shared services have in common.
# shellcheck shell=sh disable=SC2034 # sourced by those parts, which use its variables

all="n1 n2 n3"
# everywhere WHAT COMMAND: waits until the command succeeds on each host
everywhere() {
    for each in $all; do await 90 "$1, on $each" "$each" "$2"; done
    echo "   $1"
}
# rested NAME: waits until nothing is due. No event shows that, so no turn may begin for longer than a pause.
rested() {
    await 90 "the rollout of $1 rests" n1 "for look in \$(seq 20); do
        test ! -e /etc/pve/priv/lock/pmxcfs-watch@$1 || exit 1; sleep 0.2; done"
}
# stopped NAME TEXT: waits until all hosts report it, and sets $first to the host on which it has stopped
stopped() {
    everywhere "all hosts report: $2" "pvecm status --json | python3 -c 'if True:
        import json, re, sys
        health = json.load(sys.stdin)[\"health\"]
        found = [it[\"what\"] for it in health[\"problems\"] if it[\"kind\"] == \"service\"]
        sys.exit(not (health[\"level\"] == \"warn\" and re.search(sys.argv[1], \" \".join(found))) and str(health))
        ' 'rollout of $1 has stopped.*$2'"
    rested "$1"
    first=$(on n1 "grep -o '\"node\":\"n.' /etc/pve/priv/pmxcfs-rollouts/$1 | tail -c 3")
    others=$(echo "$all" | sed "s/$first//")
}
healthy() {
    everywhere "the health status has no such problem" 'pvecm status --json | grep -c "\"service\"" | grep -x 0'
}
# recipe PAGE TITLE: the commands in a section of the manual
recipe() {
    sed -n "/^##* $2\$/,/^#/s/^    //p" "docs/$1"
}
# recipe_block PAGE TITLE NUMBER: one block of those commands
recipe_block() {
    sed -n "/^##* $2\$/,/^#/p" "docs/$1" | awk -v wanted="$3" '
        /^    / { number += !inside; inside = 1; if (number == wanted) print substr($0, 5); next } { inside = 0 }'
}
# play FILE: a command that runs a playbook. Ansible needs blocking files as its streams.
play() {
    echo "{ LC_ALL=C.UTF-8 ANSIBLE_HOST_KEY_CHECKING=no ANSIBLE_PIPELINING=yes ANSIBLE_GATHERING=explicit \
        ansible-playbook -i n1,n2,n3 -e ansible_python_interpreter=/usr/bin/python3 $1 </dev/null >/root/play.log 2>&1 ||
        { cat /root/play.log; false; }; }"
}
# state NAME HOST STATE: a command that succeeds if 'pmxcfs shares' says so
state() {
    echo "pmxcfs shares | grep -E '^$1 +$2 +$3'"
}
# rolled_out NAME
rolled_out() {
    check "the rollout of $1 ends" n1 "pmxcfs shares wait --timeout 200 $1"
}
# has_failed NAME TEXT: waits until the rollout has stopped for that reason, and sets $first and $others
has_failed() {
    on n1 "pmxcfs shares wait --timeout 300 $1" >"$dir/wait.log" 2>&1 && code=0 || code=$?
    first=$(awk '$3 == "failed" { print $2 }' "$dir/wait.log")
    if [ "$code" != 1 ] || ! grep -qE "failed .*$2" "$dir/wait.log"; then
        cat "$dir/wait.log" >&2
        fail "the rollout of $1 should have stopped with '$2', but the wait has exited with $code"
    fi
    others=$(echo "$all" | sed "s/$first//")
    echo "   it stops on $first: $2"
}
# power_cut HOST: nothing on it can clean up. What it has written stays, synced or not.
power_cut() {
    kill -KILL "$(cat "$dir/$1/init")"
    ended "$1" 20
}
start_host() { # HOST
    boot "$1"
    await 120 "$1 is up" "$1" 'systemctl is-active --quiet multi-user.target'
}
# await_file SECONDS PATH: waits until a host has it, for however short a time, and sets $found to that host
await_file() {
    end=$(($(date +%s) + $1))
    roots=$(for each in $all; do [ ! -e "$dir/$each/init" ] || echo "$each:$(cat "$dir/$each/init")"; done)
    while [ "$(date +%s)" -lt $end ]; do
        for each in $roots; do
            found=${each%:*}
            [ ! -e "/proc/${each#*:}/root$2" ] || return 0
        done
        sleep 0.01
    done
    return 1
}

# start_acme_server: for certbot on all hosts. It validates at the address of n3, whichever node has asked.
start_acme_server() {
    on n1 'cat >/root/pebble.json' <<'END'
{"pebble": {"listenAddress": "10.0.0.11:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80, "tlsPort": 443,
    "certificate": "/root/pebble.crt", "privateKey": "/root/pebble.key"}}
END
    check "a local ACME server starts" n1 "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -keyout /root/pebble.key -out /root/pebble.crt &&
        systemd-run --quiet --unit acme-names dnsmasq -k -C /dev/null -p 5303 --no-resolv --pid-file= --address=/example.org/${network}3 --local=/example.org/ &&
        systemd-run --quiet --unit pebble -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 pebble -config /root/pebble.json -dnsserver 127.0.0.1:5303"
    await 30 "it answers" n1 "curl -sk https://${network}1:14000/dir"
    for each in $all; do
        on "$each" "printf 'server = https://${network}1:14000/dir\nno-verify-ssl = true\n' >>/etc/letsencrypt/cli.ini"
    done
}

# three_hosts PACKAGE...: a cluster of new hosts with those packages
three_hosts() {
    log "three hosts with the services"
    echo old >"$dir/archive"
    for number in 1 2 3; do
        fresh $number
        check "packages install" "n$number" "$install"
    done
    check "the cluster is created" n1 'pvecm create services'
    await 30 "quorum of one" n1 "$quorate"
    join n2 n1
    join n3 n1
    everywhere "quorum" "$quorate"
    for each in $all; do
        on "$each" 'mkdir -p /etc/unbound/unbound.conf.d && printf "server:\n port: 5301\n" >/etc/unbound/unbound.conf.d/port.conf
            mkdir -p /etc/dnsmasq.d && printf "port=5302\nno-resolv\n" >/etc/dnsmasq.d/port.conf'
        check "the programs install" "$each" \
            "apt-get -q -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io install $*"
    done
}
