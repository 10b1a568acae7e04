//! What the unit tests of all layers share.

use std::fmt::Display;

use crate::cli::{self, Command};
use crate::cluster::conf::ClusterConf;
use crate::error::CommandError;

/// The configuration of the nodes with these IDs, with more lines in the section `quorum`.
pub fn conf(ids: impl IntoIterator<Item = u32>, quorum: &str) -> ClusterConf {
    let node = |id| {
        format!("  node {{\n    name: n{id}\n    nodeid: {id}\n    ring0_addr: 10.0.0.{id}\n  }}\n")
    };
    let nodes: String = ids.into_iter().map(node).collect();
    let totem = "totem {\n  version: 2\n  cluster_name: lab\n  config_version: 4\n}\n";
    let quorum = format!("quorum {{\n  provider: corosync_votequorum\n{quorum}}}\n");
    ClusterConf::parse(format!("{totem}nodelist {{\n{nodes}}}\n{quorum}").as_bytes()).unwrap()
}

/// The text of a configuration.
pub fn text(conf: &ClusterConf) -> String {
    String::from_utf8(conf.text()).unwrap()
}

/// Parses a command line whose words are separated by blanks.
pub fn command(line: &str) -> Command {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let parsed = cli::parse(&words).unwrap_or_else(|stop| panic!("{line}: {}", stop.text));
    parsed.cli.command
}

/// Checks that a text or an error contains `part`.
#[track_caller]
pub fn assert_contains(text: &(impl Display + ?Sized), part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

/// Checks the exit code of an error, and a part of its text.
#[track_caller]
pub fn assert_error(failure: &CommandError, code: u8, part: &str) {
    assert_eq!(failure.code(), code, "{failure}");
    assert_contains(failure, part);
}
