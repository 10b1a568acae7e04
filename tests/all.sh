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
# Programs and tests at once, so that no core waits for the last program.
cargo build --locked --workspace --bins --test '*'
# To optimize the unit tests takes longer than they then save.
unit_tests="--locked --workspace --lib"
for package in corosync-lite pmxcfs tests; do
    unit_tests="$unit_tests --config profile.test.package.$package.opt-level=0"
done
export unit_tests
# shellcheck disable=SC2086 # one word per option
cargo test $unit_tests --no-run

# Cluster tests mostly wait for tokens, timeouts and locks, so they run in parallel lanes. The output of
# each lane is shown when it has finished.
. tests/lanes.sh
export PMXCFS_LAB_SHARED=1

lane rings <<'END'
# This lane and the next one mostly wait.
cargo test --no-fail-fast --locked --package tests --test ring -- --test-threads=3
cargo test --no-fail-fast --locked --package tests --test corosync_lite --test pvecm_state --test rings --test sim
END
lane pvecm <<'END'
cargo test --no-fail-fast --locked --package tests --test pvecm -- --test-threads=4 --skip page:: --skip remedies::
END
lane nodes <<'END'
cargo test --no-fail-fast --locked --package tests --test cluster --test nodes
# Repeat the cluster tests with corosync-lite, except for the slow test of lock expiry, which does not
# depend on it.
COROSYNC_BIN=corosync-lite cargo test --no-fail-fast --locked --package tests \
    --test cluster --test nodes -- --skip age_of_locks
# And with a mixed ring. To run all of them there, set the variable and run 'tests/all.sh --test nodes'.
COROSYNC_BIN=corosync-lite:corosync cargo test --no-fail-fast --locked --package tests --test cluster
# The other lanes are longer.
cargo test --no-fail-fast --locked --package tests --test pvecm -- page:: remedies::
cargo test --no-fail-fast --locked --package tests \
    --test certificates --test crash --test daemon --test harness --test serve
END
lane units <<'END'
cargo test --no-fail-fast $unit_tests
cargo test --no-fail-fast --locked --workspace --exclude tests --bins --test '*'
cargo test --no-fail-fast --locked --package tests --test fuzz --test guarantees --test model
END

await_lanes
