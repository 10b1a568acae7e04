#!/bin/sh
# Builds the programs and demonstrates a three-node cluster on this machine. Requires root.
# For the options see 'tests/demo.sh --help'.
set -eu
cd "$(dirname "$0")/.."
. tests/setup.sh
install_missing
# The development profile compiles in half the time, and the tests use the result too.
cargo build --locked --workspace --bin corosync-lite --bin pmxcfs --bin lab
exec "${CARGO_TARGET_DIR:-target}/debug/lab" "$@"
