#!/bin/sh
# 'tests/all.sh --changed': the unit tests of each edited crate, and the suite that tries it from outside.

# The directory of a crate, its package, and a line for the plan of tests/scripts/runner.py, if it has a suite.
# A file belongs to the first directory that contains it.
crates="
pmxcfs/core             pmxcfs-core     cores examples
pmxcfs/client           pmxcfs-client   cores database_tools
pmxcfs/store            pmxcfs-store    cores database_tools
pmxcfs/admin            pmxcfs-admin    cores database_tools
pmxcfs/shares           pmxcfs-shares
pmxcfs                  pmxcfs          hosts mount
corosync-lite/client    corosync-client cores check_config
corosync-lite/os        corosync-os
corosync-lite           corosync-lite   cores check_config
pvecm                   pvecm           cores command
systemd/packages/pages  pages
tests/bench             bench
tests/explorer          explorer        cores examples
tests/fuzz              fuzz            cores fuzz
tests/guarantees        guarantees
tests/lab               lab
tests/sim               sim             cores sim
tests/suites            tests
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
    suites=$(echo "$edited" | awk 'NF > 2 && !seen[$4]++ { print $4 }')
    for suite in $suites; do
        prepare "$suite"
    done
}

run_changed() {
    echo "testing the crates:$(echo "$edited" | awk '{ printf " %s", $2 }')"
    # shellcheck disable=SC2046 # several words
    build --package features $(echo "$edited" | awk '{ print "--package", $2, $2 == "pages" ? "--bins" : "" }') --lib
    # shellcheck disable=SC2046,SC2086 # several words
    [ -z "$suites" ] || build --workspace $(printf -- '--test %s ' $suites)
    run_plan <<END
$(echo "$edited" | awk 'NF > 2 { print $3, $4 }')
cores units
END
}
