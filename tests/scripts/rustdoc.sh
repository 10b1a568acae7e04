#!/bin/sh
# rustdoc with its unstable options, for hidden modules and JSON. Set for cargo, the variable would rebuild the dependencies.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
