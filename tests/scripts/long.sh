#!/bin/sh
# The parts of 'tests/all.sh --long'.
# shellcheck disable=SC2154 # not_apart is set by all.sh, and the commits by releases.sh

all_parts="timed soak simulations ignored stack corosync lite fuzz"
largest=largest_tree_is_adopted_within_the_limit_of_the_watchdog
wear=long_append_writes_no_more_than_the_c_daemon
cost=idle_node_needs_no_more_memory_than_peer

has_part() {
    case " $parts " in *" $1 "*) ;; *) return 1 ;; esac
}

# prepare_long --long [PART]...
prepare_long() {
    shift
    parts=${*:-$all_parts}
    for part in $parts; do
        case " $all_parts " in
            *" $part "*) ;;
            *)
                echo "--long has no part '$part'; choose among: $all_parts" >&2
                exit 2
                ;;
        esac
    done
    if [ "$parts" = simulations ]; then
        install_missing simulations
        return
    fi
    export PMXCFS_TEST_ALL=1
    prepare tests
    ! has_part ignored || install_missing ceph
}

build_long() {
    # The build names an older daemon of ours as the peer, unless the caller has named one.
    c_daemon=${PMXCFS_PEER_BIN:-}
    [ "$parts" = simulations ] || build_all
    # This profile keeps all assertions, and halves the time of the campaigns.
    ! has_part simulations || cargo build --locked --profile fuzz --package sim --package explorer
    # The fuzzer is a workspace of its own, and gets the same versions of the libraries.
    ! has_part fuzz || cp Cargo.lock tests/fuzz/guided

    if [ -e /usr/share/perl5/PVE/Cluster.pm ]; then
        export PMXCFS_PVE_PERL="${PMXCFS_PVE_PERL:-/usr/share/perl5}"
    fi
    differences=${PMXCFS_PVE_PERL:+"hosts:4 PMXCFS_PEER_BIN='$c_daemon' -- '$bin/debug/bench' differences --seed $SEED"}
    appends=${c_daemon:+"hosts PMXCFS_PEER_BIN='$c_daemon' nodes --ignored $wear"}
    cost_peer=${PMXCFS_PEER_BIN:-}
    if has_part stack && [ -n "${PMXCFS_PVE_PERL:-}" ]; then
        # The test of an idle node would be too easy to pass against an unoptimized peer.
        case $cost_peer in */pmxcfs-"$peer_commit") cost_peer=$(build_release "$peer_commit" optimized) ;; esac
        # The packages as systemd/packages/build.sh selects them, so that both builds share the libraries.
        cargo build --locked --release --bin pmxcfs \
            --package corosync-lite --package pmxcfs --package pvecm --package pages
    fi
}

# plan_of PART: prints its lines for tests/scripts/runner.py.
plan_of() {
    case $1 in
        timed) cat <<END ;;
# These tests judge how long daemons are silent and calls wait, so they need the cores for themselves.
alone nodes --ignored $largest
alone COROSYNC_BIN=corosync-lite:corosync -- '$bin/debug/guarantees' --seed $SEED --nodes 3,5 --faults 20
END
        soak) cat <<END ;;
# It takes the warning of a messaging daemon that gets no real-time priority for a defect.
# A daemon that has just restarted is small. Only a quarter with several restarts shows its usual memory.
rings PMXCFS_LAB_SHARED= -- '$bin/debug/soak' --seed $SEED --cluster 1 --minutes 35
END
        ignored) cat <<END ;;
cores units --ignored
cores sim --ignored
cores explorer --ignored
cores fuzz --ignored
hosts pvecm --ignored
hosts * --ignored --skip $largest --skip $wear --skip stack::
END
        stack) cat <<END ;;
# This test compares the costs of two daemons, so it needs a release build.
hosts PMXCFS_BIN='$bin/release/pmxcfs' PMXCFS_PEER_BIN='$cost_peer' nodes --ignored $cost
hosts nodes --ignored stack:: --skip $cost
hosts nodes stack::
$differences
$appends
END
        corosync) cat <<END ;;
hosts COROSYNC_BIN=corosync nodes $not_apart
END
        lite) cat <<END ;;
hosts:2 COROSYNC_BIN=corosync-lite -- '$bin/debug/guarantees' --seed $SEED --nodes 2,3 --faults 16 --offline
hosts COROSYNC_BIN=corosync-lite -- '$bin/debug/guarantees' --seed $SEED --nodes 3 --faults 1 --only hang-for-good
hosts COROSYNC_BIN=corosync-lite PMXCFS_PEER_BIN='$PMXCFS_RELEASE_BIN' nodes mixed::
hosts COROSYNC_BIN=corosync-lite PMXCFS_PEER_BIN='$PMXCFS_RELEASE_BIN' nodes --ignored age_of_locks::
hosts COROSYNC_BIN=corosync-lite nodes $not_apart
END
        fuzz) cat <<END ;;
cores -- '$bin/debug/fuzz' --seed $SEED --seconds 3
cores -- cargo check --manifest-path tests/fuzz/guided/Cargo.toml --target-dir '$bin'
END
        simulations) cat <<END ;;
cores -- '$bin/fuzz/explorer' --events 5
cores -- '$bin/fuzz/explorer' 2+qdevice 2+voter 3 --events 5 --patient
cores -- '$bin/fuzz/explorer' 4+qdevice 3+lms 4+last_man_standing 4+auto_tie_breaker --after 'shutdown 3, shutdown 2' --events 4 --patient
cores -- '$bin/fuzz/explorer' --walks 2000 --events 40 --seed $SEED
cores -- '$bin/fuzz/explorer' --events 3 --interrupts
cores -- '$bin/fuzz/explorer' --events 4 --extended
cores -- '$bin/fuzz/sim' --from $SEED --histories 10000
cores -- '$bin/fuzz/sim' --rings --from $SEED --histories 2000
cores -- '$bin/fuzz/sim' --edits --from $SEED --histories 2000
END
    esac
}

run_long() {
    # A campaign takes longer than any test of the usual run.
    export PMXCFS_SILENCE_SECONDS="${PMXCFS_SILENCE_SECONDS:-7200}"
    SEED=${SEED:-$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')}
    export PMXCFS_TEST_SEED="$SEED"
    bin=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
    echo "seed $SEED; repeat with: SEED=$SEED tests/all.sh --long [PART]"
    build_long
    plan=$(for part in $all_parts; do ! has_part "$part" || plan_of "$part"; done)
    run_plan <<END
$plan
END
}
