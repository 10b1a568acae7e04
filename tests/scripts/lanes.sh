#!/bin/sh
# Runs lists of commands in parallel. Sourced by tests/all.sh.

logs=$(mktemp -d)
lanes=""
begun=$(date +%s)
end_lanes() {
    for lane in $lanes; do kill -- "-${lane#*:}" 2>/dev/null || :; done
    rm -rf "$logs"
}
trap end_lanes EXIT
trap 'exit 130' INT TERM

# timed NAME COMMAND...: runs a command, and notes its seconds.
timed() {
    timed_name=$1 timed_start=$(date +%s)
    shift
    "$@"
    echo "$(($(date +%s) - timed_start)) $timed_name" >>"$logs/seconds"
}

# lane NAME: starts the commands on standard input, one per line. A failure does not stop the others.
lane() {
    cat >"$logs/$1.commands"
    # shellcheck disable=SC2016 # for the shell of the lane
    setsid sh -uc 'while read command; do
        case $command in "#"*) continue ;; esac
        start=$(date +%s)
        (eval "$command") </dev/null || echo "$command" >>"$0.failed"
        echo "$(($(date +%s) - start)) ${0##*/}: $command" >>"$0.seconds"
    done <"$0.commands"' "$logs/$1" >"$logs/$1" 2>&1 &
    lanes="$lanes $1:$!"
}

# await_end NAME:PID: waits for a lane, unless that was done before.
await_end() {
    [ -e "$logs/${1%:*}.ended" ] || wait "${1#*:}" || echo "the lane was killed" >>"$logs/${1%:*}.failed"
    : >"$logs/${1%:*}.ended"
}

# Like lane, but returns only when its commands have ended.
lane_alone() {
    lane "$1"
    await_end "$1:$!"
}

# Shows the output of each lane when it has finished, without what passed tests have printed; then the
# seconds of each command, the counts of the tests, and all commands that have failed.
await_lanes() {
    for lane in $lanes; do
        name=${lane%:*}
        await_end "$lane"
        echo "=== tests: $name"
        sed '/^successes:$/,/^failures:$\|^test result: /{/^failures:$\|^test result: /!d}' "$logs/$name"
        cat "$logs/$name" >>"$logs/output"
        [ ! -e "$logs/$name.seconds" ] || cat "$logs/$name.seconds" >>"$logs/seconds"
    done
    echo "$(($(date +%s) - begun)) in all" >>"$logs/seconds"
    echo "=== seconds"
    awk '{ $1 = sprintf("%5d", $1); print }' "$logs/seconds"
    awk -f tests/scripts/counts.awk "$logs/output"
    failed=""
    for lane in $lanes; do
        name=${lane%:*}
        [ -e "$logs/$name.failed" ] || continue
        failed="$failed $name"
        sed "s/^/failed in $name: /; s/  */ /g" "$logs/$name.failed" >&2
    done
    if [ -n "$failed" ]; then
        echo "tests failed in:$failed" >&2
        return 1
    fi
}
