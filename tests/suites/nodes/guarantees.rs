//! A short run of the command `guarantees`.

use std::process::Command;

use tests::lab::{available, needs};
use tests::or_skip;

/// Faults that a cluster recovers from in a few seconds.
const FAULTS: &str = "cut,mute,pause-both,kill-pmxcfs,kill-all,power-cut-all";

#[test]
fn acknowledged_changes_are_kept_and_seen() {
    or_skip!(available(&needs::MOUNTS));
    let mut command = Command::new(env!("CARGO_BIN_EXE_guarantees"));
    command.args(["--nodes", "3", "--faults", "8", "--only", FAULTS]);
    if std::env::var_os("COROSYNC_BIN").is_none() {
        command.env("COROSYNC_BIN", "corosync-lite");
    }
    assert!(command.status().unwrap().success());
}
