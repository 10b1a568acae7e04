#!/bin/sh
# Runs the tests, and ends with the slowest ones and the counts.
#   tests/all.sh                            those that every change has to pass; skips those that cannot run here
#   tests/all.sh --long [PART]...           all the rest, with new random seeds; requires root. Its parts are
#                                           timed, soak, simulations, ignored, stack, corosync, lite and fuzz
#   tests/all.sh --quick                    nearly all unit tests, which need neither root nor a cluster
#   tests/all.sh --changed [COMMIT]         the unit tests and one suite of each crate that you have edited since
#                                           that commit, or else since the last one
#   tests/all.sh --unit PACKAGE [FILTER]    the unit tests of one package
#   tests/all.sh --test SUITE [FILTER]      one suite; installs and builds only what that needs
#   tests/all.sh ARGUMENTS                  one run of 'cargo test' with these arguments
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
. tests/scripts/hosts.sh
. tests/scripts/releases.sh
. tests/scripts/long.sh
. tests/scripts/changed.sh
export RUSTC_WRAPPER="${RUSTC_WRAPPER-$PWD/tests/scripts/unoptimized.sh}"

# prepare PURPOSE. Where all clusters can run, or PMXCFS_TEST_ALL is set, a test fails instead of being skipped.
prepare() {
    prepare_hosts "$1"
    if [ -z "$lacks" ]; then
        if has_releases; then
            export PMXCFS_TEST_ALL=1
        elif [ -n "${PMXCFS_TEST_ALL+set}" ]; then
            echo "mixed clusters need the commits of earlier releases; clone with the history, or run: git fetch --unshallow" >&2
            exit 1
        fi
        case $1 in
            tests | pvecm) install_clients ;;
        esac
        return
    fi
    [ -z "${PMXCFS_TEST_ALL+set}" ] || exit 1
    echo "Skipping the tests that need this." >&2
    export PMXCFS_TEST_NO_HOSTS=1
    case $1 in
        sim | explorer | examples | fuzz | serve | command) install_missing "$1" ;;
        *) install_missing no-hosts ;;
    esac
}

# one_suite NAME [ARGUMENTS]. The larger modules of a suite can be named like one.
one_suite() {
    case $1 in
        crash | daemon | guarantees | stack) suite=nodes module=$1:: ;;
        corosync_lite | harness) suite=ring module=$1:: ;;
        certificates | pvecm_state) suite=pvecm module=${1#pvecm_}:: ;;
        group_corosync | rrd) suite=debian module=$1:: ;;
        'mount_*') suite=mount module="" ;;
        mount_*) suite=mount module=${1#mount_}:: ;;
        model) suite=sim module=model:: ;;
        ring_sim) suite=sim module=rings:: ;;
        *) suite=$1 module="" ;;
    esac
    shift
    prepare "$suite"
    case $suite in
        sim | explorer | examples | fuzz | mount | debian | database_tools | check_config) ;;
        ring) cargo build --locked --workspace --bin corosync-lite --bin pmxcfs ;;
        *) cargo build --locked --workspace --bin corosync-lite --bin pmxcfs --bin pvecm ;;
    esac
    [ "$suite" != nodes ] || build_releases
    # A filter of the caller selects instead of the module, since two filters add up.
    case ${1:--} in
        -*) set -- ${module:+"$module"} "$@" ;;
    esac
    exec cargo test --no-fail-fast --locked --workspace --test "$suite" "$@"
}

case "$*" in
    "") prepare tests ;;
    --help | -h) exec sed -n '2,/^set/s/^# //p' tests/all.sh ;;
    --long | "--long "*) prepare_long "$@" ;;
    --quick) install_missing quick ;;
    --changed | "--changed "*)
        shift
        prepare_changed "$@"
        ;;
    "--unit "*)
        case $2 in
            pvecm | fuzz | tests) install_missing units ;;
            *) install_missing compiler ;;
        esac
        shift
        exec cargo test --locked --lib --package features --package "$@"
        ;;
    "--test "*)
        shift
        one_suite "$@"
        ;;
    *)
        prepare tests
        cargo build --locked --workspace --bins
        build_releases
        exec cargo test --no-fail-fast --locked --workspace "$@"
        ;;
esac

begun=$(date +%s)
programs=""
export PMXCFS_LAB_SHARED=1

# build PACKAGES TARGETS: builds tests with the programs of their packages, and lists them for the runner. Select
# the whole workspace, or add the package 'features': otherwise Cargo compiles everything again with other features.
build() {
    programs="$programs
$(cargo test --no-run --locked --message-format json-render-diagnostics "$@")"
}

# Everything is built first: next to the compiler, the tests of real daemons would run into their time limits.
# It is one build, so that no core is idle while the last crates of a part are compiled.
build_all() {
    build --workspace --lib --bin pages --test '*'
    build_releases
}

# run_plan [OPTIONS]: runs the plan on standard input, and exits. tests/scripts/runner.py explains both.
run_plan() {
    echo "the builds took $(($(date +%s) - begun)) s"
    exec tests/scripts/runner.py /dev/fd/3 "$@" 3<<END
$programs
END
}

# The modules of the suite 'nodes' that choose their messaging daemon themselves, or need none.
apart="daemon:: crash:: guarantees:: outdated:: stack::"
not_apart="--skip daemon:: --skip crash:: --skip guarantees:: --skip outdated:: --skip stack::"
slow_units="change::tests::qdevice:: srp::tests:: unseen::"

case ${1:-} in
    --quick)
        build --workspace --lib --bin pages
        run_plan <<END
cores units $slow_units
# The two longest simulations would take a quarter of the time.
cores units --skip keys_agree_after_any_history --skip knet_delivers_once_and_recovers
END
        ;;
    --long) run_long ;;
esac
[ -z "${edited:-}" ] || run_changed

# These two suites have fixed seeds and read no file, so the same program gives the same result.
once="--once sim --once explorer"
[ -z "${CI:-}" ] || once=""
mixed_ring=COROSYNC_BIN=corosync-lite:corosync
build_all
[ -z "$lacks" ] || printf 'The tests with real nodes will be skipped:\n%s\n' "$lacks"
# Long tests come first in each pool, so that none is left to run alone at the end.
# shellcheck disable=SC2086 # several words, or none
run_plan $once <<END
rings PMXCFS_LAB_SHARED= ring
# Of two nodes that join at once, the second waits only 10 s for the lock of the first.
hosts:5 pvecm five::
hosts $mixed_ring nodes age_of_locks:: in_turn:: mixed:: too_old:: upgrade::
hosts nodes $apart
hosts pvecm accidents:: page:: remedies:: rotation::
hosts pvecm
# On a mixed ring, each test meets both messaging daemons.
hosts $mixed_ring nodes $not_apart
hosts nodes cluster:: $not_apart
hosts COROSYNC_BIN=corosync-lite nodes cluster:: $not_apart
cores sim
cores explorer
cores examples
cores fuzz
cores units $slow_units knet::tests::
cores serve
cores database_tools
cores units
hosts *
END
