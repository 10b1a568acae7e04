#!/bin/sh
# A RUSTC_WRAPPER that compiles unit tests without optimization, which takes longer than it then saves. A
# profile would apply to the libraries as well, and Cargo would build them a second time.
case " $* " in
*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
