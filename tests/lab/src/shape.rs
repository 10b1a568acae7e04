//! How many nodes a cluster has, and where its quorum comes from.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Error, Result, bail};

use crate::cluster::Cluster;
use crate::corosync::{Corosync, Settings};
use crate::tenants::{device, device_section, device_server};
use crate::{Lab, Program, Requirement, require};

/// The nodes and votes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// `N`: all nodes run. Two have `two_node`.
    Whole(usize),
    /// `2+qdevice`: the server of the device runs on the first host.
    QDevice,
    /// `N-1`: the last node is off.
    OneOff(usize),
}

impl Shape {
    /// Number of nodes that run.
    #[must_use]
    pub fn running(self) -> usize {
        match self {
            Self::Whole(nodes) => nodes,
            Self::QDevice => 2,
            Self::OneOff(nodes) => nodes - 1,
        }
    }

    /// The fewest nodes that are more than half of those in `corosync.conf`.
    pub fn majority(self) -> usize {
        self.settings().nodes.len() / 2 + 1
    }

    /// The settings of its ring.
    #[must_use]
    pub fn settings(self) -> Settings {
        let mut settings = match self {
            Self::Whole(nodes) | Self::OneOff(nodes) => Settings::new(nodes),
            Self::QDevice => Settings::new(2),
        };
        settings.quorum.extend(match self {
            Self::Whole(2) => Some("two_node: 1".to_owned()),
            Self::QDevice => Some(device_section(1)),
            _ => None,
        });
        settings
    }

    /// Starts the cluster in a lab with a host and a pmxcfs binary for each node that runs, and waits
    /// until they are in sync. Also returns the programs of the QDevice, which end when dropped.
    ///
    /// # Errors
    /// If a requirement is missing, or a daemon does not start.
    pub fn start(
        self,
        lab: Lab,
        settings: &Settings,
        binaries: &[PathBuf],
    ) -> Result<(Cluster, Vec<Program>)> {
        let (mut daemons, mut programs) = (Vec::new(), Vec::new());
        for host in lab.hosts() {
            settings.install(host)?;
            daemons.push(Corosync::start(host, settings)?);
        }
        let await_votes = |votes| {
            let mut all = daemons.iter().zip(lab.hosts());
            all.try_for_each(|(daemon, host)| daemon.await_members(host, votes))
        };
        await_votes(self.running())?;
        if self == Self::QDevice {
            require(&[Requirement::Qdevice])?;
            programs.push(device_server(lab.host(1))?);
            for host in lab.hosts() {
                programs.push(device(host)?);
            }
            await_votes(self.running() + 1)?;
        }
        Ok((Cluster::over(lab, daemons, binaries)?, programs))
    }
}

impl FromStr for Shape {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Ok(
            match (text.parse(), text.strip_suffix("-1").map(str::parse)) {
                _ if text == "2+qdevice" => Self::QDevice,
                (Ok(nodes @ 2..=9), _) => Self::Whole(nodes),
                (_, Some(Ok(nodes @ 3..=9))) => Self::OneOff(nodes),
                _ => bail!("expected 2 to 9 nodes, '2+qdevice', or '3-1' for three with one off"),
            },
        )
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(nodes) => write!(f, "{nodes} nodes"),
            Self::QDevice => write!(f, "2 nodes and a QDevice"),
            Self::OneOff(nodes) => write!(f, "{nodes} nodes with one off"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shapes_are_parsed() {
        let counts = |text: &str| text.parse().map(|it: Shape| (it.running(), it.majority()));
        let all = ["2", "2+qdevice", "3-1", "4", "5-1"].map(|text| counts(text).unwrap());
        assert_eq!(all, [(2, 2), (2, 2), (2, 2), (4, 3), (4, 3)]);
        for text in ["1", "2-1", "3+qdevice", ""] {
            assert!(counts(text).is_err(), "{text}");
        }
    }
}
