#!/bin/sh
# 'tests/all.sh --changed': the unit tests of each edited crate, and the suite that tries it from outside.

# The directory of a crate, its package, the target with its unit tests, and a line for the plan of
# tests/scripts/runner.py, if it has a suite. A file belongs to the first directory that contains it.
crates="
pmxcfs/core             pmxcfs-core     --lib  cores examples
pmxcfs/client           pmxcfs-client   --lib  cores database_tools
pmxcfs/store            pmxcfs-store    --lib  cores database_tools
pmxcfs/admin            pmxcfs-admin    --lib  cores database_tools
pmxcfs/shares           pmxcfs-shares   --lib
pmxcfs                  pmxcfs          --lib  hosts mount
corosync-lite/client    corosync-client --lib  cores check_config
corosync-lite/os        corosync-os     --lib
corosync-lite           corosync-lite   --lib  cores check_config
pvecm                   pvecm           --lib  cores command
systemd/packages/pages  pages           --bins
tests/bench             bench           --lib
tests/explorer          explorer        --lib  cores examples
tests/fuzz              fuzz            --lib  cores fuzz
tests/guarantees        guarantees      --lib
tests/lab               lab             --lib
tests/sim               sim             none   cores sim
tests/suites            tests           --lib
"

# edited_crates COMMIT: prints the row of each crate that differs from that commit.
edited_crates() {
    { git diff --name-only --no-renames "$1" -- && git ls-files --others --exclude-standard; } \
        | crates=$crates awk '
            BEGIN { count = split(ENVIRON["crates"], rows, "\n") }
            {
                for (at = 1; at <= count; at++)
                    if (split(rows[at], fields, " ") && index($0, fields[1] "/") == 1) {
                        if (!printed[at]++) print rows[at]
                        next
                    }
            }'
}

# prepare_changed [COMMIT]
prepare_changed() {
    since=${1:-HEAD}
    if [ $# -gt 1 ] || ! git rev-parse --quiet --verify "$since^{commit}" >/dev/null; then
        echo "--changed takes one commit, such as HEAD~ or origin/main" >&2
        exit 2
    fi
    edited=$(edited_crates "$since")
    if [ -z "$edited" ]; then
        echo "no crate differs from $since; to test commits, name an earlier one: tests/all.sh --changed HEAD~" >&2
        exit 2
    fi
    install_missing quick
    suites=$(echo "$edited" | awk 'NF > 3 && !seen[$5]++ { print $5 }')
    for suite in $suites; do
        prepare "$suite"
    done
}

run_changed() {
    echo "testing the crates:$(echo "$edited" | awk '{ printf " %s", $2 }')"
    units=$(echo "$edited" | awk '$3 != "none" { print "--package", $2, seen[$3]++ ? "" : $3 }')
    # shellcheck disable=SC2086 # several words
    [ -z "$units" ] || build --package features $units
    # shellcheck disable=SC2046,SC2086 # several words
    [ -z "$suites" ] || build --workspace $(printf -- '--test %s ' $suites)
    run_plan <<END
$(echo "$edited" | awk 'NF > 3 { print $4, $5 }')
${units:+cores units}
END
}
