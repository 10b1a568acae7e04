#!/bin/sh
# Builds the programs and demonstrates a three-node cluster on this machine. Requires root.
# For the options see 'tests/demo.sh --help'.
set -eu
cd "$(dirname "$0")/.."
. tests/scripts/setup.sh
# Debian's Corosync would stay in use if the packages were installed on this host afterwards.
case " $* " in
    *[\ =:]corosync[\ :]*) install_missing demo-corosync ;;
    *) install_missing demo ;;
esac
# The development profile compiles in half the time, and the tests use the result too.
cargo build --locked --workspace --bin corosync-lite --bin pmxcfs --bin lab
exec "${CARGO_TARGET_DIR:-target}/debug/lab" "$@"
