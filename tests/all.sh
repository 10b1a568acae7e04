#!/bin/sh
# Runs the tests, and ends with the seconds of each step and their counts.
#   tests/all.sh                            those that every change has to pass; skips those that cannot run here
#   tests/all.sh --long                     all the rest, with new random seeds; requires root
#   tests/all.sh --quick                    nearly all unit tests, which need neither root nor a cluster
#   tests/all.sh --unit PACKAGE [FILTER]    the unit tests of one package
#   tests/all.sh --test SUITE [FILTER]      one suite; installs and builds only what that needs
#   tests/all.sh ARGUMENTS                  one run of 'cargo test' with these arguments
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
. tests/scripts/hosts.sh
. tests/scripts/releases.sh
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
        sim | explorer | fuzz | serve | command) install_missing "$1" ;;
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
        sim | explorer | fuzz | mount | debian | database_tools | check_config) ;;
        nodes | ring) cargo build --locked --workspace --bin corosync-lite --bin pmxcfs ;;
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
    --long)
        export PMXCFS_TEST_ALL=1
        prepare tests
        install_missing ceph
        ;;
    --quick) install_missing units ;;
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

# Cluster tests mostly wait for tokens, timeouts and locks, so they run in parallel lanes. The output of
# the lanes is shown when all have finished.
. tests/scripts/lanes.sh
export PMXCFS_LAB_SHARED=1 TEST_PROGRAMS="$logs/programs"

if [ "$*" = --quick ]; then
    # The two longest simulations would take a quarter of the time.
    lane units <<'END'
tests/scripts/units.sh --skip keys_agree_after_any_history --skip knet_delivers_once_and_recovers
END
    await_lanes
    exit
fi

# Builds the tests with the programs of their packages, and lists the suites for tests/scripts/program.sh. Every
# build selects the whole workspace: another selection has other features, for which Cargo compiles everything again.
build() {
    cargo test --no-run --locked --workspace --lib --bin pages --test '*' \
        --message-format json-render-diagnostics >"$logs/build"
    jq --raw-output --arg root "$(pwd -P)/" 'select(.executable and .target.kind == ["test"])
        | "\(.target.name) \(.manifest_path | ltrimstr($root) | rtrimstr("/Cargo.toml")) \(.executable)"' \
        "$logs/build" >"$TEST_PROGRAMS.new"
    mv "$TEST_PROGRAMS.new" "$TEST_PROGRAMS"
}

# The modules of the suite 'nodes' that choose their messaging daemon themselves, or need none.
export APART="daemon:: crash:: guarantees:: stack::"
export NOT_APART="--skip daemon:: --skip crash:: --skip guarantees:: --skip stack::"

# Everything is built first: next to the compiler, the tests of real daemons would run into their time limits.
# It is one build, so that no core is idle while the last crates of a part are compiled.
timed build build
timed "build: earlier releases" build_releases

if [ "$*" = --long ]; then
    . tests/scripts/long.sh
    await_lanes
    exit
fi

lane pvecm <<'END'
tests/scripts/program.sh pvecm --test-threads=3 --skip page:: --skip remedies:: --skip five::
END
lane nodes <<'END'
tests/scripts/program.sh nodes cluster:: $NOT_APART
COROSYNC_BIN=corosync-lite tests/scripts/program.sh nodes cluster:: $NOT_APART
# On a mixed ring, each test meets both messaging daemons.
COROSYNC_BIN=corosync-lite:corosync tests/scripts/program.sh nodes $NOT_APART
tests/scripts/program.sh pvecm five::
END
lane simulations <<'END'
# These have no time limits, and get the CPU time that the other lanes leave. Linux shares that by session.
echo 15 2>/dev/null >/proc/self/autogroup || :
nice tests/scripts/program.sh sim
nice tests/scripts/program.sh explorer
nice tests/scripts/program.sh fuzz
END
cat >"$logs/first.commands" <<'END'
# The tests of the messaging daemons leave them their real-time priority.
PMXCFS_LAB_SHARED= tests/scripts/program.sh ring --test-threads=3
tests/scripts/program.sh pvecm page:: remedies::
tests/scripts/program.sh nodes $APART
tests/scripts/units.sh
END
{
    cat "$logs/first.commands"
    # All suites that are not named above.
    while read -r name _; do
        grep -qE "program.sh $name( |$)" "$logs"/*.commands || echo "tests/scripts/program.sh $name"
    done <"$TEST_PROGRAMS"
} >"$logs/rest"
lane others <"$logs/rest"

await_lanes
[ -z "$lacks" ] || printf 'The tests with real nodes were skipped:\n%s\n' "$lacks"
