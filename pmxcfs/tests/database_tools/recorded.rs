//! Compares what the subcommands print with a recording. `tests/vectors/subcommands/README.md` says how to renew it.

use std::{path::Path, process::Command};

use super::{BINARY, require_mounts, succeeded};

#[test]
fn subcommands_print_what_is_recorded() {
    require_mounts();
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/vectors/subcommands");
    let mut compare = Command::new("bash");
    compare.current_dir(vectors).args([
        "-c",
        "set -o pipefail; ./record.sh \"$0\" | diff -u recorded.txt -",
        BINARY,
    ]);
    succeeded("the comparison", compare.output().unwrap());
}
