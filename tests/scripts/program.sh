#!/bin/sh
# tests/scripts/program.sh SUITE [ARGUMENTS]: runs a suite that tests/all.sh has built, as
# 'cargo test --test SUITE -- ARGUMENTS' would. Cargo itself would wait for the builds that run meanwhile.
set -eu
found=$(sed -n "s|^$1 ||p" "$TEST_PROGRAMS")
echo "--- $*"
cd "${found%% *}"
shift
exec "${found#* }" --show-output "$@"
