#!/bin/sh
# tests/program.sh PACKAGE NAME [ARGUMENTS]: runs a test program that tests/all.sh has built, as
# 'cargo test --package PACKAGE --test NAME -- ARGUMENTS' would. Cargo itself builds the workspace again
# whenever a selection of packages needs other features, and makes all other lanes wait for that.
set -eu
program=$(sed -n "s|^$1 $2 ||p" "$TEST_PROGRAMS")
echo "--- $*"
cd "$1"
shift 2
exec "$program" --show-output "$@"
