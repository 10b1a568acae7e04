#!/bin/sh
# Runs the tests, and ends with their counts.
#   tests/all.sh              those that every change has to pass; requires root, for mounts and namespaces
#   tests/all.sh --long       all the rest, with new random seeds; requires root
#   tests/all.sh --quick      nearly all unit tests, which need neither root nor a cluster
#   tests/all.sh ARGUMENTS    one run of 'cargo test' with these arguments
set -eu
cd "$(dirname "$0")/.."
. tests/setup.sh
if [ "$*" != --quick ]; then
    install_missing tests
    # Missing requirements fail the tests instead of skipping them.
    export PMXCFS_TEST_ALL=1
fi
case "$*" in
    "" | --long | --quick) ;;
    *)
        cargo build --locked --workspace --bins
        exec cargo test --no-fail-fast --locked --workspace "$@"
        ;;
esac

# Cluster tests mostly wait for tokens, timeouts and locks, so they run in parallel lanes. The output of
# each lane is shown when it has finished.
. tests/lanes.sh
export PMXCFS_LAB_SHARED=1

if [ "$*" = --quick ]; then
    # The two longest simulations would take a quarter of the time.
    lane units <<'END'
tests/units.sh --skip keys_agree_after_any_history --skip knet_delivers_once_and_recovers
END
    await_lanes
    exit
fi

# Programs and tests at once, so that no core waits for the last program.
cargo build --locked --workspace --bins --test '*' --message-format json-render-diagnostics >"$logs/build"
export TEST_PROGRAMS="$logs/programs"
jq --raw-output 'select(.profile.test and .executable)
    | "\(.manifest_path | split("/")[-2]) \(.target.name) \(.executable)"' "$logs/build" >"$TEST_PROGRAMS"

if [ "$*" = --long ]; then
    . tests/long.sh
    await_lanes
    exit
fi

lane pvecm <<'END'
tests/program.sh tests pvecm --test-threads=4 --skip page:: --skip remedies:: --skip five::
tests/program.sh tests certificates
END
lane nodes <<'END'
tests/program.sh tests nodes cluster::
COROSYNC_BIN=corosync-lite tests/program.sh tests nodes cluster::
# On a mixed ring, each test meets both messaging daemons.
COROSYNC_BIN=corosync-lite:corosync tests/program.sh tests nodes
# The largest cluster starts when the compiler has left the cores.
tests/program.sh tests pvecm five::
tests/program.sh tests ring_sim
tests/program.sh tests model
tests/program.sh tests fuzz
END
lane units <<'END'
tests/units.sh
tests/program.sh tests sim
END
cat >"$logs/first.commands" <<'END'
# The tests of the messaging daemons leave them their real-time priority.
PMXCFS_LAB_SHARED= tests/program.sh tests ring --test-threads=3
PMXCFS_LAB_SHARED= tests/program.sh tests corosync_lite
PMXCFS_LAB_SHARED= tests/program.sh tests harness
tests/program.sh tests pvecm page:: remedies::
END
{
    cat "$logs/first.commands"
    # All programs that are not named above.
    while read -r package name _; do
        grep -qE "program.sh $package $name( |$)" "$logs"/*.commands || echo "tests/program.sh $package $name"
    done <"$TEST_PROGRAMS"
} >"$logs/rest"
lane others <"$logs/rest"

await_lanes
