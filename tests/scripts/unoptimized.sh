#!/bin/sh
# tests/all.sh has Cargo call the compiler through this script. It compiles the test programs of the
# development profile without optimization, which takes longer than it then saves. A profile would apply to
# the libraries as well, and Cargo would build them a second time.
case " $* " in
# The model checker is generic, and so is compiled with this suite.
*" --crate-name sim "*) exec "$@" ;;
*" -C opt-level="[12]" "*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
