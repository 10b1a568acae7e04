#!/bin/sh
# The lanes of 'tests/all.sh --long'.
# shellcheck disable=SC2154 # logs is set by lanes.sh, and peer_commit by releases.sh

# A campaign prints nothing until it ends.
# shellcheck disable=SC2034 # for lanes.sh
silence_max=${PMXCFS_SILENCE_SECONDS:-7200}

SEED=${SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
export SEED PMXCFS_TEST_SEED="$SEED" BIN="${CARGO_TARGET_DIR:-$PWD/target}"
echo "seed $SEED; repeat with: SEED=$SEED tests/all.sh --long"

if [ -e /usr/share/perl5/PVE/Cluster.pm ]; then
    export PMXCFS_PVE_PERL="${PMXCFS_PVE_PERL:-/usr/share/perl5}"
fi
cost_peer=$PMXCFS_PEER_BIN
if [ -n "${PMXCFS_PVE_PERL:-}" ]; then
    # The test of an idle node would be too easy to pass against an unoptimized peer.
    case $cost_peer in */pmxcfs-"$peer_commit") cost_peer=$(build_release "$peer_commit" optimized) ;; esac
    # The packages as systemd/packages/build.sh selects them, so that both builds share the libraries.
    timed "build: release" cargo build --locked --release --bin pmxcfs \
        --package corosync-lite --package pmxcfs --package pvecm --package pages
fi

# These tests judge how long daemons are silent and calls wait, so they need the cores for themselves.
largest=largest_tree_is_adopted_within_the_limit_of_the_watchdog
lane_alone timed <<END
tests/scripts/program.sh nodes --ignored $largest
COROSYNC_BIN=corosync-lite:corosync tests/scripts/campaign.sh "$BIN/debug/guarantees" --seed $SEED --nodes 3,5 --faults 20
END
lane corosync <<'END'
COROSYNC_BIN=corosync tests/scripts/program.sh nodes $NOT_APART
PMXCFS_PEER_BIN=$PMXCFS_RELEASE_BIN COROSYNC_BIN=corosync-lite tests/scripts/program.sh nodes mixed::
END
lane lite <<'END'
COROSYNC_BIN=corosync-lite tests/scripts/program.sh nodes $NOT_APART
COROSYNC_BIN=corosync-lite tests/scripts/campaign.sh "$BIN/debug/guarantees" --seed $SEED --nodes 2,3 --faults 16 --offline
END
# This test compares the costs of two daemons, so it needs a release build and has its own lane.
cost=idle_node_needs_no_more_memory_than_peer
lane stack <<END
tests/scripts/program.sh nodes stack:: --skip $cost
# It takes the warning of a messaging daemon that gets no real-time priority for a defect.
PMXCFS_LAB_SHARED= tests/scripts/campaign.sh "$BIN/debug/soak" --seed $SEED --cluster 1 --minutes 10
END
lane cost <<END
PMXCFS_BIN=\$BIN/release/pmxcfs PMXCFS_PEER_BIN='$cost_peer' tests/scripts/program.sh nodes --ignored $cost
tests/scripts/campaign.sh "\$BIN/debug/fuzz" --seed $SEED --seconds 3
END
while read -r name package program; do
    if (cd "$package" && "$program" --list --ignored --skip $cost --skip $largest) | grep ': test$' >/dev/null; then
        echo "tests/scripts/program.sh $name --ignored --skip $cost --skip $largest --test-threads=5"
    fi
done <"$TEST_PROGRAMS" >"$logs/ignored"
computing='program.sh (sim|explorer|fuzz) '
grep -vE "$computing" "$logs/ignored" >"$logs/waiting"
lane clusters <"$logs/waiting"
# The fuzzer is a workspace of its own, and gets the same versions of the libraries.
cp Cargo.lock tests/fuzz/guided
lane simulations <<'END'
# These have no time limits, and get the CPU time that the other lanes leave. Linux shares that by session.
echo 15 2>/dev/null >/proc/self/autogroup || :
tests/scripts/campaign.sh nice "$BIN/debug/sim" --from $SEED --histories 10000
tests/scripts/campaign.sh nice "$BIN/debug/sim" --rings --from $SEED --histories 2000
tests/scripts/campaign.sh nice "$BIN/debug/explorer" --events 5
tests/scripts/campaign.sh nice "$BIN/debug/explorer" --events 3 --interrupts
tests/scripts/campaign.sh nice "$BIN/debug/explorer" --events 4 --extended
END
{
    cat <<'END'
echo 15 2>/dev/null >/proc/self/autogroup || :
nice tests/scripts/units.sh --ignored
tests/scripts/campaign.sh nice cargo check --manifest-path tests/fuzz/guided/Cargo.toml --target-dir "$BIN"
END
    grep -E "$computing" "$logs/ignored" | sed 's/^/nice /'
} >"$logs/rest"
lane others <"$logs/rest"
