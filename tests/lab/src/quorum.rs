//! The state of the ring according to `corosync-quorumtool`.

use anyhow::{Context, Result};

use crate::Host;

/// The values that must be the same on all nodes of a ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumView {
    /// Ring ID: representative and sequence number.
    pub ring: String,
    /// Whether the partition has quorum.
    pub quorate: bool,
    /// Expected votes.
    pub expected: usize,
    /// Votes present.
    pub total: usize,
    /// Votes required for quorum.
    pub quorum: usize,
    /// Flags, as words.
    pub flags: String,
    /// IDs of the nodes present.
    pub members: Vec<usize>,
}

impl QuorumView {
    /// Queries the current state.
    ///
    /// # Errors
    /// If the daemon does not respond.
    pub fn of(host: &Host) -> Result<Self> {
        // The exit status reports quorum, so it does not indicate a failure. Names would take a request
        // for each pair of nodes.
        let output = host.sh("corosync-quorumtool -si")?;
        let context = || format!("{}: corosync-quorumtool: {}", host.name(), output.text());
        Self::parse(&output.stdout).with_context(context)
    }

    fn parse(text: &str) -> Result<Self> {
        let value = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            line.map(str::trim).with_context(|| format!("no '{name}'"))
        };
        let number = |name: &str| -> Result<usize> {
            let word = value(name)?.split_whitespace().next().unwrap_or_default();
            word.parse().with_context(|| format!("{name} {word}"))
        };
        let table = text.split("Nodeid      Votes").nth(1);
        let rows = table.unwrap_or_default().lines().skip(1);
        let first = |row: &str| row.split_whitespace().next()?.parse().ok();
        // The quorum device is listed as node 0.
        let nodes = rows.filter_map(first).filter(|id| *id != 0);
        Ok(Self {
            ring: value("Ring ID:")?.to_owned(),
            quorate: value("Quorate:")? == "Yes",
            expected: number("Expected votes:")?,
            total: number("Total votes:")?,
            quorum: number("Quorum:")?,
            flags: value("Flags:")?.to_owned(),
            members: nodes.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_output_is_parsed() {
        let text = "Quorum information\n------------------\nRing ID:          1.9\n\
            Quorate:          Yes\n\nVotequorum information\nExpected votes:   3\n\
            Total votes:      2\nQuorum:           2  \nFlags:            Quorate \n\n\
            Membership information\n----------------------\n    Nodeid      Votes Name\n\
            \x20        1          1 10.77.0.1 (local)\n         3          1 10.77.0.3\n         \
            0          1            Qdevice\n";
        let view = QuorumView::parse(text).unwrap();
        assert_eq!(view.members, [1, 3]);
        assert_eq!((view.expected, view.total, view.quorum), (3, 2, 2));
        assert_eq!((view.ring.as_str(), view.quorate), ("1.9", true));
        assert!(QuorumView::parse("").is_err());
    }
}
