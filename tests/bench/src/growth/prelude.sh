#!/bin/bash
# What the scripts of `bench growth` have on a test host. Any command that fails ends them.
# shellcheck disable=SC2034 # the scripts use the variables

set -e -o pipefail
shopt -s inherit_errexit
umask 022

PASSWORD=benchmark
# The history that a cluster starts with has versions of this file from its first day to its last.
GUEST=nodes/n1/qemu-server/100.conf
SECOND_ADDRESS=10.77.0.101
TO_SECOND_NETWORK=10.77.0.0/24=10.78.0.0/24

# fail_with FILE
fail_with() {
    cat "$1"
    exit 1
}

# at_once COUNT COMMAND...
at_once() {
    local pids=() pid
    for _ in $(seq "$1"); do
        "${@:2}" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do
        wait "$pid"
    done
}

# Hosts

stop_services() {
    systemctl stop pvecm-serve corosync pve-cluster
}

# Leaves a host without a database, and with a new SSH key for root. Keys are short where the benchmark makes them,
# since long ones take seconds.
wipe() {
    stop_services
    rm -rf /var/lib/pve-cluster/* /var/lib/corosync/* /etc/corosync/* /root/.ssh
    mkdir -m 700 /root/.ssh
    ssh-keygen -q -t rsa -b 2048 -N '' -f /root/.ssh/id_rsa
}

short_ca_key() {
    mkdir -p /etc/pve/priv
    openssl genrsa -out /etc/pve/priv/pve-root-ca.key 2048
}

# set_up HISTORY_SIZE
set_up() {
    echo "history-size = $1" >/etc/pmxcfs.conf
    echo "root:$PASSWORD" | chpasswd
    wipe
}

# reinstall [DATABASE]
reinstall() {
    wipe
    [ $# = 0 ] || cp "$1" /var/lib/pve-cluster/config.db
    systemctl start pve-cluster
    short_ca_key
    systemctl start pvecm-serve
}

serve_votes() {
    systemctl is-active corosync-qnetd && return
    mkdir -p /etc/corosync/qnetd
    corosync-qnetd-certutil -i -G
    rm -f /root/.ssh/authorized_keys
    cp "$SHARED/id_rsa.pub" /root/.ssh/authorized_keys
    systemctl start ssh corosync-qnetd
}

# address NAME
address() {
    getent hosts "$1" | cut -d ' ' -f 1
}

# second_address add|delete
second_address() {
    ip address "$1" $SECOND_ADDRESS/24 dev "$(ip -o address show to 10.77.0.0/24 | awk 'NR == 1 { print $2 }')"
}

# rename_address OLD NEW
rename_address() {
    sed -i "s/^$1\\b/$2/" /etc/hosts
}

fingerprint() {
    openssl x509 -noout -fingerprint -sha256 -in /etc/pve/local/pve-ssl.pem | cut -d = -f 2
}

# Stores what another host needs to join through this one.
invite() {
    pvecm token >"$SHARED/token"
    fingerprint >"$SHARED/fingerprint"
}

# rename_host OLD NEW
rename_host() {
    hostname "$2"
    sed -i "s/\\b$1\\b/$2/g" /etc/hosts
}

# Files

# two_versions PATH: saves a file twice, and sets VERSION to the number of the first.
two_versions() {
    echo first >"/etc/pve/$1"
    echo second >"/etc/pve/$1"
    VERSION=$(pmxcfs history --json "$1" | jq -e 'map(.version | tonumber) | min')
}

# Sets id to that of an open conflict.
pick_conflict() {
    id=$(pmxcfs conflicts --json | jq -er '.[0].id')
}

# Makes a directory with a new version of the files of the share `web`.
edit_site() {
    mkdir -p /root/site
    echo "$NEW" >/root/site/conf
}

share_site() {
    [ -e /etc/web ] || pmxcfs share web /etc/web --no-unit
}

# Commands that do not end

# until_line PATTERN COMMAND...: runs a command until it has printed such a line.
until_line() {
    coproc { exec "${@:2}" 2>&1; }
    local pid=$COPROC_PID
    grep -m 1 -e "$1" <&"${COPROC[0]}"
    end_process "$pid"
}

# end_process PID: its memory counts only if the shell has waited for it.
end_process() {
    kill "$1"
    wait "$1" || true
}

# The API

# request METHOD PATH [OPTION...]: leaves the response in /run/answer. The time leaves out the start of curl, and TLS.
request() {
    local get=() times
    case $1 in GET | DELETE) get=(--get) ;; esac
    times=$(curl -sSk --noproxy '*' --fail-with-body -X "$1" "${get[@]}" "${@:3}" -o /run/answer \
        -w '%{time_total} %{time_appconnect}' "https://127.0.0.1:8006/api2/json$2") || fail_with /run/answer
    awk '{ print "seconds", $1 - $2 }' <<<"$times" >>"$FIGURES"
}

# answer FILTER: prints a part of the last response.
answer() {
    jq -er ".data | $1" /run/answer
}

# api METHOD PATH [NAME=VALUE...]
api() {
    local options=(-b "PVEAuthCookie=$TICKET" -H "CSRFPreventionToken: $CSRF") parameter
    for parameter in "${@:3}"; do
        options+=(--data-urlencode "$parameter")
    done
    request "$1" "$2" "${options[@]}"
}

log_in() {
    api POST /access/ticket username=root@pam "password=$PASSWORD"
    TICKET=$(answer .ticket)
    CSRF=$(answer .CSRFPreventionToken)
}

# task METHOD PATH [NAME=VALUE...]: like api, and waits for the task that it starts. Sets upid.
task() {
    FIGURES=/dev/null api "$@"
    upid=$(answer .)
    local log
    log=$(find /var/log/pve/tasks -name "$upid")
    grep -m 1 '^TASK ' <(tail -n +1 -f --pid $$ "$log") | grep -x 'TASK OK' || fail_with "$log"
}

# as_member METHOD PATH KEY [FORM]: a call between nodes.
as_member() {
    local -A keys=([ring]=/etc/corosync/authkey [login]=/etc/pve/priv/authkey.key)
    local number key proof
    number=$RANDOM$RANDOM.$(printf '%s %s\n%s' "$1" "$2" "$4" | sha256sum | cut -d ' ' -f 1)
    key=$(od -An -v -tx1 "${keys[$3]}" | tr -d ' \n')
    proof=$(printf 'PVEMember request\n%s\n%s\n' "$(fingerprint)" "$number" |
        openssl dgst -sha256 -mac HMAC -macopt "hexkey:$key" -r | cut -d ' ' -f 1)
    request "$1" "$2" -H "Authorization: PVEMember=$3:$number:$proof" ${4:+-d "$4"}
}
