#!/bin/sh
# tests/scripts/units.sh [ARGUMENTS]: runs the unit tests of all crates with these arguments.
exec cargo test --no-fail-fast --locked --workspace --lib --bin pages -- --show-output "$@"
