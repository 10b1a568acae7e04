#!/bin/sh
# tests/scripts/campaign.sh COMMAND...: runs a command that counts as one test of tests/all.sh.
echo "--- $*"
if "$@"; then
    echo "test result: ok. 1 passed; 0 failed; 0 ignored"
else
    echo "test result: FAILED. 0 passed; 1 failed; 0 ignored"
    exit 1
fi
