#!/bin/sh
# Runs lists of commands in parallel. Sourced by tests/all.sh.

logs=$(mktemp -d)
lanes=""
begun=$(date +%s)
# When no lane has printed anything for this many seconds, those that are left hang.
silence_max=${PMXCFS_SILENCE_SECONDS:-600}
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
    : >"$logs/$1"
    # shellcheck disable=SC2016 # for the shell of the lane
    setsid sh -uc 'while read command; do
        case $command in "#"*) continue ;; esac
        start=$(date +%s)
        echo "$start $command" >"$0.running"
        (eval "$command") </dev/null || echo "$command" >>"$0.failed"
        echo "$(($(date +%s) - start)) ${0##*/}: $command" >>"$0.seconds"
    done <"$0.commands"' "$logs/$1" >"$logs/$1" 2>&1 &
    lanes="$lanes $1:$!"
}

# running_lanes NAME:PID...: prints those that have not ended.
running_lanes() {
    for each; do
        ! kill -0 "${each#*:}" 2>/dev/null || echo "$each"
    done
}

# describe NAME:PID...: prints the command that each lane is running, and for how long.
describe() {
    for each; do
        read -r since command 2>/dev/null <"$logs/${each%:*}.running" || continue
        echo "  ${each%:*}: $command ($(($(date +%s) - since)) s)"
    done
}

# await_end NAME:PID...: waits for these lanes, and says once a minute what they are running. Kills them if they hang.
# shellcheck disable=SC2086 # one word per lane
await_end() {
    printed="" printed_at=$(date +%s) told_at=$(date +%s)
    while left=$(running_lanes "$@") && [ -n "$left" ]; do
        now=$(date +%s)
        sizes=$(for each in $left; do wc -c <"$logs/${each%:*}"; done)
        [ "$sizes" = "$printed" ] || printed=$sizes printed_at=$now
        if [ $((now - printed_at)) -ge "$silence_max" ]; then
            for each in $left; do
                echo "killed after $silence_max s without output:$(describe "$each")" >>"$logs/${each%:*}.failed"
                kill -KILL "-${each#*:}" || :
                : >"$logs/${each%:*}.ended"
            done
            break
        elif [ $((now - told_at)) -ge 60 ]; then
            told_at=$now
            printf 'running after %d s:\n%s\n' $((now - begun)) "$(describe $left)"
        fi
        # The shell cannot wait for a process with a time limit.
        sleep 1
    done
    for each; do
        [ -e "$logs/${each%:*}.ended" ] || wait "${each#*:}" || echo "the lane was killed" >>"$logs/${each%:*}.failed"
        : >"$logs/${each%:*}.ended"
    done
}

# Like lane, but returns only when its commands have ended.
lane_alone() {
    lane "$1"
    await_end "$1:$!"
}

# Waits for all lanes. Shows the output of each, without what passed tests have printed; then the
# seconds of each command, the counts of the tests, and all commands that have failed.
await_lanes() {
    # shellcheck disable=SC2086 # one word per lane
    await_end $lanes
    for lane in $lanes; do
        name=${lane%:*}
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
