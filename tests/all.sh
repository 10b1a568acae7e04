#!/bin/sh
# Runs all tests. Requires root, since the tests mount file systems and create network namespaces.
# Arguments are passed to a single run of 'cargo test'.
set -eu
cd "$(dirname "$0")/.."
. tests/setup.sh
install_missing tests
# Missing requirements fail the tests instead of skipping them.
export PMXCFS_TEST_ALL=1
if [ $# -gt 0 ]; then
    cargo build --locked --workspace --bins
    exec cargo test --no-fail-fast --locked --workspace "$@"
fi

# Cluster tests mostly wait for tokens, timeouts and locks, so they run in parallel lanes. The output of
# each lane is shown when it has finished.
. tests/lanes.sh
export PMXCFS_LAB_SHARED=1

# Programs and tests at once, so that no core waits for the last program.
cargo build --locked --workspace --bins --test '*' --message-format json-render-diagnostics >"$logs/build"
export TEST_PROGRAMS="$logs/programs"
jq --raw-output 'select(.profile.test and .executable)
    | "\(.manifest_path | split("/")[-2]) \(.target.name) \(.executable)"' "$logs/build" >"$TEST_PROGRAMS"

lane pvecm <<'END'
tests/program.sh tests pvecm --test-threads=4 --skip page:: --skip remedies:: --skip five::
tests/program.sh tests certificates
END
lane nodes <<'END'
tests/program.sh tests cluster
COROSYNC_BIN=corosync-lite tests/program.sh tests cluster
# On a mixed ring, each test meets both messaging daemons.
COROSYNC_BIN=corosync-lite:corosync tests/program.sh tests cluster
COROSYNC_BIN=corosync-lite:corosync tests/program.sh tests nodes
# The largest cluster starts when the compiler has left the cores.
tests/program.sh tests pvecm five::
tests/program.sh tests rings
tests/program.sh tests model
tests/program.sh tests fuzz
END
lane units <<'END'
RUSTC_WRAPPER=$PWD/tests/unoptimized.sh cargo test --no-fail-fast --locked --workspace --lib --bin pages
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
