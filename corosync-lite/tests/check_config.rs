//! `corosync-lite --test`, which needs neither root nor a network.
//!
//! `cargo test` builds the program of a package only if that has such a suite, and the suites with real
//! nodes rely on that.

use std::fs;
use std::process::Command;

const PAGE: &str = include_str!("../../systemd/packages/pages/src/corosync.conf.5");

#[test]
fn example_of_man_page_is_valid() {
    let dir = tempfile::tempdir().unwrap();
    let (file, key) = (dir.path().join("corosync.conf"), dir.path().join("authkey"));
    let (_, example) = PAGE.split_once(".EX\n").unwrap();
    let (example, _) = example.split_once(".EE\n").unwrap();
    let host = nix::unistd::gethostname().unwrap();
    let text = example
        .replace("name: n1", &format!("name: {}", host.display()))
        .replace("totem {", &format!("totem {{\nkeyfile: {}", key.display()));
    fs::write(&file, text).unwrap();
    // The shell of `tests/scripts/unoptimized.sh` drops Cargo's variable for this path, as its name has a dash.
    let suite = std::env::current_exe().unwrap();
    let mut programs = suite.ancestors().map(|dir| dir.join("corosync-lite"));
    let mut check = Command::new(programs.find(|path| path.is_file()).unwrap());
    check.args(["-t", "-c"]).arg(file);
    fs::write(key, [7; 256]).unwrap();
    let output = check.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
