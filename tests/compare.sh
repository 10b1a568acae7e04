#!/bin/sh
# Builds the programs, and compares them with the C daemon and the Perl programs of Proxmox VE. It installs nothing.
#
# tests/compare.sh [OPTIONS] [PART]...    --help lists both
set -eu
cd "$(dirname "$0")/.."
cargo build --locked --workspace --bin bench --bin pmxcfs --bin pvecm || exit 2
exec "${CARGO_TARGET_DIR:-target}/debug/bench" differences "$@"
