#!/bin/sh
# Finds out whether test hosts can run on this machine, before anything is compiled. Sourced after setup.sh.

# attempt PROBLEM SCRIPT: runs a script in new namespaces. If it fails, prints the problem and the cause.
attempt() {
    # shellcheck disable=SC2086 # several words, or none
    cause=$($as_root unshare --mount --net --uts --ipc --pid --fork --mount-proc sh -ec "$2" 2>&1) && return
    printf -- '- %s\n  (%s)\n' "$1" "$(echo "$cause" | head -n 1)"
    return 1
}

# obstacles [COMMAND]: prints what keeps test hosts from running, and what to do. The command makes an
# ordinary user root. What needs a program that is not installed yet is not tried.
obstacles() {
    as_root=${1:-}
    if [ "$(id -u)" != 0 ] && [ -z "$as_root" ]; then
        echo "- You are not root: run this as root, on a machine for testing."
        return
    fi
    if [ ! -c /dev/fuse ]; then
        echo "- /dev/fuse is missing: run 'modprobe fuse' as root, or start the container with '--device /dev/fuse'."
    elif ! (: <>/dev/fuse) 2>/dev/null; then
        echo "- You cannot open /dev/fuse: have root give it Debian's usual mode, with 'chmod 666 /dev/fuse'."
    fi
    fix="use a virtual machine, or start the container with '--privileged'"
    [ -z "$as_root" ] || fix="run this as root, or on a machine that allows user namespaces, as Debian does"
    attempt "You cannot create namespaces: $fix." : || return 0
    if command -v ip >/dev/null && command -v nft >/dev/null; then
        attempt "The kernel cannot connect hosts: run 'modprobe -a bridge veth nf_tables' as root." \
            'ip link add type bridge; ip link add type veth; nft add table netdev trial' || :
    fi
    [ -z "$as_root" ] || return 0
    labs=${PMXCFS_LAB_DIR:-/var/tmp}
    problem="$labs cannot hold the hosts' overlays: set PMXCFS_LAB_DIR to a directory on a disk."
    if ! trial=$(mktemp -d -p "$labs" 2>/dev/null); then
        echo "- $problem"
        return
    fi
    (cd "$trial" && attempt "$problem" 'mkdir a b c; mount -t overlay -o lowerdir=a,upperdir=b,workdir=c trial a') || :
    rm -rf "$trial"
}

# prepare_hosts PURPOSE [COMMAND]: installs its packages, unless that is in vain. Sets $lacks to the obstacles.
prepare_hosts() {
    lacks=$(obstacles "${2:-}")
    if [ -z "$lacks" ]; then
        install_missing "$1"
        [ -z "${missing:-}" ] || lacks=$(obstacles "${2:-}")
    fi
    [ -z "$lacks" ] || printf 'No cluster can run here:\n%s\n' "$lacks" >&2
}
