//! What the unit tests of all layers share.

use std::fmt::{Debug, Display};
use std::net::IpAddr;

use rng::Rng;

use crate::cli::{self, Command};
use crate::cluster::conf::ClusterConf;
use crate::error::CommandError;

/// The configuration of the nodes with these IDs, with more lines in the section `quorum`.
pub(crate) fn conf(ids: impl IntoIterator<Item = u32>, quorum: &str) -> ClusterConf {
    let node = |id| {
        format!("  node {{\n    name: n{id}\n    nodeid: {id}\n    ring0_addr: 10.0.0.{id}\n  }}\n")
    };
    let nodes: String = ids.into_iter().map(node).collect();
    let totem = "totem {\n  version: 2\n  cluster_name: lab\n  config_version: 4\n}\n";
    let quorum = format!("quorum {{\n  provider: corosync_votequorum\n{quorum}}}\n");
    ClusterConf::parse(format!("{totem}nodelist {{\n{nodes}}}\n{quorum}").as_bytes()).unwrap()
}

/// The text of a configuration.
pub(crate) fn text(conf: &ClusterConf) -> String {
    String::from_utf8(conf.text()).unwrap()
}

/// Where the files are that Proxmox VE's modules have written.
pub(crate) const PROXMOX_FILES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/vectors/proxmox");

/// One of those files.
pub(crate) fn proxmox_file(path: &str) -> String {
    std::fs::read_to_string(format!("{PROXMOX_FILES}/{path}")).unwrap()
}

/// Adds to the files of Proxmox VE what a later release might write. Each addition has the word `future`.
pub(crate) struct Future(Rng);

impl Future {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Rng::new(seed))
    }

    /// A new name, which may begin or end like a known one.
    fn name(&mut self) -> String {
        let (start, end) = *self
            .0
            .pick(&[("", ""), ("nodes", ""), ("a-", "_node"), ("uid", "0")]);
        format!("{start}future{}{end}", self.0.below(1_000_000))
    }

    fn value(&mut self) -> &'static str {
        let values = ["1", "n1", "n1;n2", "10.0.0.1", "a b", "a=b", "\u{e4}%3A"];
        self.0.pick::<&str>(&values)
    }

    /// Adds what `more` returns for some of the lines, and for an empty one at the end.
    fn lines(&mut self, text: &str, more: fn(&mut Self, &str) -> Option<String>) -> String {
        let mut all = String::new();
        for line in text.split_inclusive('\n') {
            all += line;
            if self.0.chance(500) {
                all.extend(more(self, line));
            }
        }
        all + &more(self, "\n").unwrap_or_default()
    }

    /// Adds properties and types of sections.
    pub(crate) fn sections(&mut self, text: &str) -> String {
        self.lines(&format!("{text}\n"), |it, line| {
            let property = format!("\t{} {}\n", it.name(), it.value());
            Some(match line {
                "\n" => format!("{}: {}\n{property}\n", it.name(), it.name()),
                _ => property,
            })
        })
    }

    /// Adds lines of `KEY: VALUE`, and properties to the values that have some.
    pub(crate) fn settings(&mut self, text: &str) -> String {
        let mut longer = String::new();
        for line in text.lines() {
            longer += line;
            if line.contains('=') {
                longer += &format!(",{}={}", self.name(), self.value());
            }
            longer.push('\n');
        }
        self.lines(&longer, |it, _| {
            Some(format!("{}: {}\n", it.name(), it.value()))
        })
    }

    /// Adds keys and sections to `corosync.conf`.
    pub(crate) fn corosync(&mut self, text: &str) -> String {
        self.lines(text, |it, line| {
            let key = format!("{}: {}\n", it.name(), it.value());
            match line {
                "\n" | "}\n" | "totem {\n" => Some(format!("{} {{\n{key}}}\n", it.name())),
                _ => line.contains(':').then_some(key),
            }
        })
    }

    /// The additions to a file of `KEY: VALUE`, each with the key of its line.
    pub(crate) fn in_settings(text: &str) -> Vec<(&str, &str)> {
        let settings = text.lines().filter_map(|line| line.split_once(": "));
        let parts = settings.flat_map(|(key, value)| value.split(',').map(move |it| (key, it)));
        let mut found = Vec::from_iter(parts);
        found.retain(|(key, part)| key.contains("future") || part.contains("future"));
        found
    }
}

/// Parses an address.
pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Parses a command line whose words are separated by blanks.
pub(crate) fn command(line: &str) -> Command {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let parsed = cli::parse(&words).unwrap_or_else(|stop| panic!("{line}: {}", stop.text));
    parsed.command
}

/// Assertions on a text or an error that show the whole text if they fail.
pub(crate) trait AssertText: Display {
    /// Checks the whole text.
    #[track_caller]
    fn assert_is(&self, expected: &str) {
        assert_eq!(self.to_string(), expected);
    }

    /// Checks that the text contains `part`.
    #[track_caller]
    fn assert_contains(&self, part: &str) {
        assert!(self.to_string().contains(part), "no {part:?} in: {self}");
    }

    /// Checks that the text contains each of the `parts`.
    #[track_caller]
    fn assert_contains_all(&self, parts: &[&str]) {
        for part in parts {
            self.assert_contains(part);
        }
    }

    /// Checks that the text does not contain `part`.
    #[track_caller]
    fn assert_lacks(&self, part: &str) {
        assert!(!self.to_string().contains(part), "{part:?} in: {self}");
    }

    /// Checks the start of the text.
    #[track_caller]
    fn assert_starts_with(&self, start: &str) {
        assert!(self.to_string().starts_with(start), "{start:?}: {self}");
    }

    /// Checks the end of the text.
    #[track_caller]
    fn assert_ends_with(&self, end: &str) {
        assert!(self.to_string().ends_with(end), "{end:?}: {self}");
    }
}

impl<T: Display + ?Sized> AssertText for T {}

/// Assertions on a result.
pub(crate) trait AssertResult {
    /// Checks that it is an error whose text contains `part`.
    #[track_caller]
    fn assert_fails(self, part: &str);
}

impl<T: Debug, E: Display> AssertResult for Result<T, E> {
    fn assert_fails(self, part: &str) {
        self.unwrap_err().assert_contains(part);
    }
}

/// Checks the exit code of an error, and a part of its text.
#[track_caller]
pub(crate) fn assert_error(failure: &CommandError, code: u8, part: &str) {
    assert_eq!(failure.code(), code, "{failure}");
    failure.assert_contains(part);
}
