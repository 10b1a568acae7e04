#!/bin/sh
# Builds the daemons of earlier releases, for mixed clusters. Sourced by tests/all.sh.
# shellcheck disable=SC2154 # lacks is set by hosts.sh

# Without a C daemon, the other implementation is the last release with its protocol.
peer_commit=fcf0c29
# Release 0.1.7, from which a cluster has to upgrade node by node.
last_commit=c8024bd5
# Release 0.1.6, which is too old to be a member, and is turned away.
too_old_commit=155a4a37

# Whether the daemons are supplied or can be built. A source archive or a shallow clone lacks their commits.
has_releases() {
    [ -z "${PMXCFS_PEER_BIN:+${PMXCFS_RELEASE_BIN:+${PMXCFS_TOO_OLD_BIN:-}}}" ] || return 0
    git rev-parse --quiet "$peer_commit^{commit}" "$last_commit^{commit}" "$too_old_commit^{commit}" >/dev/null 2>&1
}

# build_release COMMIT [optimized]: builds its pmxcfs unless a run in any clone has, and prints the path.
build_release() (
    set -e
    released=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/released")
    program=$released/pmxcfs-$1${2:+-$2}
    cached=${XDG_CACHE_HOME:-${HOME:-$released}/.cache}/pmxcfs-tests/$(uname -m)/${program##*/}
    mkdir -p "$released/$1"
    if [ -x "$program" ]; then
        :
    elif "$cached" --version >/dev/null 2>&1; then
        # The hosts of the tests have their own /root.
        copy_whole "$cached" "$program"
    else
        git archive "$1" | tar -x -C "$released/$1"
        cd "$released/$1"
        # Without their profiles, the releases share their libraries. Only the checksums of the tree need optimizing.
        [ -n "${2:-}" ] || sed -i '/^\[profile/,$d' Cargo.toml
        CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 cargo build --locked --package pmxcfs \
            --target-dir ../target --config profile.dev.package.sha2.opt-level=3
        mv ../target/debug/pmxcfs "$program"
        copy_whole "$program" "$cached" || echo "cannot keep $cached for other clones" >&2
    fi
    echo "$program"
)

# copy_whole FROM TO: an interrupted copy leaves no half program.
copy_whole() {
    mkdir -p "${2%/*}" && cp "$1" "$2.$$" && mv "$2.$$" "$2"
}

# Builds the daemons that the caller has not supplied, and names them for the tests.
build_releases() {
    [ -z "$lacks" ] && has_releases || return 0
    PMXCFS_PEER_BIN=${PMXCFS_PEER_BIN:-$(build_release $peer_commit)}
    PMXCFS_RELEASE_BIN=${PMXCFS_RELEASE_BIN:-$(build_release $last_commit)}
    PMXCFS_TOO_OLD_BIN=${PMXCFS_TOO_OLD_BIN:-$(build_release $too_old_commit)}
    export PMXCFS_PEER_BIN PMXCFS_RELEASE_BIN PMXCFS_TOO_OLD_BIN
    echo "mixed clusters run $PMXCFS_PEER_BIN, $PMXCFS_RELEASE_BIN and $PMXCFS_TOO_OLD_BIN"
}
