//! Benchmarks.
//!
//! | module | command | measures |
//! |---|---|---|
//! | [`files`] | `bench` | file operations on mounted directories |
//! | [`sizes`] | `bench --sizes` | time and packets of an update, by number of nodes |
//! | [`reads`] | `bench --reads` | what the services of Proxmox VE do between their changes |
//! | [`waits`] | `bench --faults` | the longest wait on a healthy node while another is sick |
//! | [`wear`] | `bench wear` | bytes that pmxcfs writes to disk |
//! | [`ring`] | `bench ring` | latency, throughput, CPU time and memory of messaging daemons |
//! | [`clusters`] | `bench ring --clusters` | whole clusters of several sizes |
//! | [`failover`] | `bench ring --failover` | the loss of a node |
//! | [`slow`] | `bench slow` | writes over slow or congested networks |
//! | [`lossy`] | `bench slow --lossy` | writes over links that lose packets |

pub mod clusters;
pub mod failover;
pub mod files;
pub mod lossy;
pub mod reads;
mod report;
pub mod ring;
pub mod sizes;
pub mod slow;
mod stream;
mod update;
pub mod waits;
pub mod wear;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result, ensure};

pub use lab::statistics::{millis, percentile};
pub use report::{Report, Row};
pub use stream::{STREAM_OPTION, run_stream};

/// One of the two daemons to compare.
#[derive(Clone, Debug)]
pub struct Side {
    /// Name shown in the table.
    pub name: String,
    /// The program, which is started with the argument `-f`.
    pub binary: PathBuf,
}

impl FromStr for Side {
    type Err = anyhow::Error;

    /// Parses `NAME=PATH`, `PATH`, or the name of an installed program.
    fn from_str(text: &str) -> Result<Self> {
        let (name, path) = text.split_once('=').unwrap_or_else(|| {
            let last = text.rsplit('/').next().unwrap_or(text);
            (last, text)
        });
        ensure!(!name.is_empty() && !path.is_empty(), "expected NAME=PATH");
        let mut binary = PathBuf::from(path);
        if path.contains('/') {
            // The hosts have a different working directory.
            binary = Path::new(path)
                .canonicalize()
                .with_context(|| format!("no program {path}"))?;
        }
        Ok(Self {
            name: name.to_owned(),
            binary,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sides_default_to_program_name() {
        let side: Side = "corosync".parse().unwrap();
        assert_eq!(
            (side.name.as_str(), side.binary.to_str()),
            ("corosync", Some("corosync"))
        );
        let side: Side = "x=/bin/sh".parse().unwrap();
        assert_eq!(side.name, "x");
        assert!(side.binary.is_absolute());
        assert!("x=".parse::<Side>().is_err());
        assert!("x=/no/such".parse::<Side>().is_err());
    }
}
