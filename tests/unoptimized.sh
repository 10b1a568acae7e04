#!/bin/sh
# Cargo calls the compiler through this script; see .cargo/config.toml. It compiles the test programs of the
# development profile without optimization, which takes longer than it then saves. A profile would apply to
# the libraries as well, and Cargo would build them a second time.
case " $* " in
*" -C opt-level=1 "*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
