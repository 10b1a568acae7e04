#!/bin/sh
# Builds the programs, and demonstrates a cluster of three nodes on this machine.
#
# tests/demo.sh [--shell] [--messaging DAEMON] [--token MS]
#   --shell             open a shell on node n1 afterwards; also builds pvecm
#   --messaging DAEMON  corosync-lite (default), corosync or a path; the nodes take turns in a list with ':'
#   --token MS          when a silent node counts as lost; default 1000, raise it on a slow machine
#
# Without root, the nodes run in a user namespace, and their files are in 'target'. As root, missing
# Debian packages are installed. The cluster is removed at the end.
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
. tests/scripts/hosts.sh

usage() {
    sed -n '2,/^set/s/^# \{0,1\}//p' tests/demo.sh
}

shell="" messaging=corosync-lite token=""
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
        "--shell "*) shell=yes ;;
        "--messaging "?*) messaging=$2; shift ;;
        --messaging=*) messaging=${1#*=} ;;
        "--token "[0-9]*) token=$2; shift ;;
        "--help "* | "-h "*) usage; exit ;;
        *) echo "invalid option '$1'" >&2; usage >&2; exit 2 ;;
    esac
    shift
done

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
become_root=""
if [ "$(id -u)" != 0 ]; then
    become_root="unshare --user --map-root-user"
    export PMXCFS_LAB_DIR="${PMXCFS_LAB_DIR:-$target}"
fi
# Debian's Corosync would stay in use if the packages were installed on this host afterwards.
case ":$messaging:" in
    *:corosync:*) prepare_hosts demo-corosync "$become_root" ;;
    *) prepare_hosts demo "$become_root" ;;
esac
[ -z "$lacks" ] || exit 1
[ -z "$shell" ] || install_missing units

# The development profile compiles in half the time, and the tests use the result too.
cargo build --locked --workspace --bin corosync-lite --bin pmxcfs --bin lab ${shell:+--bin pvecm}
exec $become_root "$target/debug/lab" --messaging "$messaging" ${token:+--token "$token"} ${shell:+--shell}
