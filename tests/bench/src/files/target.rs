//! A directory to be measured, and its daemon.

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail};

use super::etcd::Etcd;
use super::nodes::Nodes;
use super::{Batch, Op, Times};
use lab::daemon::MOUNT_POINT;
use lab::process::Usage;

/// Number of files for the reading operations.
pub(super) const READ_FILES: u32 = 16;
/// Size of each of them.
pub(super) const READ_SIZE: usize = 4096;
/// Number of entries in the directory that is listed.
pub(super) const LIST_ENTRIES: u32 = 100;

/// A target as given on the command line: `NAME=DIR[:PID]` or `NAME=PROGRAM[:MESSAGING]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetSpec {
    /// Column heading in the report.
    pub name: String,
    /// What is measured.
    pub source: Source,
}

/// What a target measures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A directory, and the PID of the daemon that serves it, if its resource usage is to be
    /// measured.
    Directory(PathBuf, Option<u32>),
    /// A `pmxcfs` to be started on test hosts, and the messaging daemons of its cluster, as in
    /// [`Settings::messaging`](lab::corosync::Settings::messaging). Without them, it runs alone.
    Program(PathBuf, Option<String>),
    /// A program named `etcd`, to be started as a cluster on test hosts.
    Etcd(PathBuf),
}

impl TargetSpec {
    /// The `pmxcfs` and the messaging daemons, for benchmarks that only measure clusters.
    pub(crate) fn cluster(&self) -> Result<(&Path, &str)> {
        match &self.source {
            Source::Program(program, Some(messaging)) => Ok((program, messaging)),
            _ => bail!("not a cluster of pmxcfs; use NAME=PROGRAM:MESSAGING"),
        }
    }
}

impl FromStr for TargetSpec {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let expected = "NAME=DIR, NAME=DIR:PID, NAME=PROGRAM or NAME=PROGRAM:MESSAGING";
        let Some((name, rest)) = text.split_once('=') else {
            bail!("'{text}' is not {expected}");
        };
        let (path, after) = match rest.split_once(':') {
            Some((program, daemons)) if Path::new(program).is_file() => (program, Some(daemons)),
            _ => (rest, None),
        };
        if name.is_empty() || path.is_empty() || after == Some("") {
            bail!("'{text}' is not {expected}");
        }
        let source = if Path::new(rest).is_file() && Path::new(rest).ends_with("etcd") {
            Source::Etcd(Path::new(rest).canonicalize()?)
        } else if Path::new(path).is_file() {
            // The hosts have a different working directory.
            Source::Program(Path::new(path).canonicalize()?, after.map(str::to_owned))
        } else {
            match rest.rsplit_once(':').map(|(dir, pid)| (dir, pid.parse())) {
                Some((dir, Ok(pid))) => Source::Directory(dir.into(), Some(pid)),
                _ => Source::Directory(rest.into(), None),
            }
        };
        Ok(Self {
            name: name.to_owned(),
            source,
        })
    }
}

/// A prepared target. Dropping it removes everything that the benchmark created there.
#[derive(Debug)]
pub struct Target {
    name: String,
    work: PathBuf,
    pid: Option<u32>,
    /// Serve the directory; they end with the target.
    nodes: Option<Nodes>,
    /// Measured instead of a directory.
    etcd: Option<Etcd>,
}

impl Target {
    /// Starts the daemons, if they are to be started: a cluster has `count` nodes. Creates the work
    /// directory with the files for the reading operations.
    ///
    /// # Errors
    /// If a daemon does not start, the directory is not writable, or the daemon's counters cannot be
    /// read.
    pub fn prepare(spec: &TargetSpec, count: usize) -> Result<Self> {
        let (dir, pid, nodes) = match &spec.source {
            Source::Directory(dir, pid) => (dir.clone(), *pid, None),
            Source::Program(program, messaging) => {
                let nodes = Nodes::start(program, messaging.as_deref(), count)?;
                (nodes.dir(), Some(nodes.pid()?), Some(nodes))
            }
            Source::Etcd(program) => {
                let etcd = Etcd::start(program, count)?;
                return Ok(Self {
                    name: spec.name.clone(),
                    work: PathBuf::new(),
                    pid: Some(etcd.pid()),
                    nodes: None,
                    etcd: Some(etcd),
                });
            }
        };
        let work = dir.join(format!("bench-{}", std::process::id()));
        fs::create_dir(&work).with_context(|| format!("cannot create {}", work.display()))?;
        let target = Self {
            name: spec.name.clone(),
            work,
            pid,
            nodes,
            etcd: None,
        };
        target.fill()?;
        target.usage()?;
        Ok(target)
    }

    fn fill(&self) -> Result<()> {
        for dir in ["read", "list", "write"] {
            fs::create_dir(self.work.join(dir))?;
        }
        for i in 0..READ_FILES {
            fs::write(self.work.join(format!("read/{i}")), vec![b'x'; READ_SIZE])?;
        }
        for i in 0..LIST_ENTRIES {
            fs::write(self.work.join(format!("list/{i}")), b"")?;
        }
        Ok(())
    }

    /// Makes a round trip in its cluster take `round_trip`, and adds `far` to those of the last node.
    ///
    /// # Errors
    /// If it is no cluster of `pmxcfs` that the benchmark has started.
    pub fn spread(&mut self, round_trip: Duration, far: Duration) -> Result<()> {
        let Some(Nodes::Cluster(cluster)) = &mut self.nodes else {
            bail!("not a cluster of pmxcfs; use NAME=PROGRAM:MESSAGING");
        };
        let distance = crate::spread(&mut cluster.lab, round_trip)?;
        let last = cluster.lab.hosts().len();
        cluster.lab.set_distance(last, distance + far)
    }

    /// Name given on the command line.
    #[must_use]
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the PID of the daemon is known.
    #[must_use]
    pub(crate) fn has_daemon(&self) -> bool {
        self.pid.is_some()
    }

    pub(super) fn etcd(&self) -> Option<&Etcd> {
        self.etcd.as_ref()
    }

    /// Directory in which the operations work.
    pub(super) fn work(&self) -> &Path {
        &self.work
    }

    /// Performs an operation `count` times, on the host of the daemon.
    pub(super) fn run(&self, kind: Op, count: u32) -> Result<Times> {
        let batch = |work| Batch { kind, count, work };
        let Some(nodes) = &self.nodes else {
            return batch(self.work.clone()).run();
        };
        let name = self.work.strip_prefix(nodes.dir())?;
        batch(Path::new(MOUNT_POINT).join(name)).run_on(nodes.host())
    }

    /// Resources used by the daemon so far; zeros without a PID.
    pub(super) fn usage(&self) -> Result<Usage> {
        self.pid.map_or_else(|| Ok(Usage::default()), Usage::of)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if self.etcd.is_none()
            && let Err(error) = fs::remove_dir_all(&self.work)
        {
            eprintln!(
                "cannot remove {}: {error}; remove it manually",
                self.work.display()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_parsed() {
        let parse = |text: &str| text.parse::<TargetSpec>().unwrap();
        let spec = parse("ours=/etc/pve:12");
        assert_eq!(spec.name, "ours");
        assert_eq!(spec.source, Source::Directory("/etc/pve".into(), Some(12)));
        let source = parse("b=/tmp/a:b").source;
        assert_eq!(source, Source::Directory("/tmp/a:b".into(), None));
        assert!("/etc/pve".parse::<TargetSpec>().is_err());
        assert!("=/etc/pve".parse::<TargetSpec>().is_err());
    }

    #[test]
    fn programs_are_parsed() {
        let program = std::env::current_exe().unwrap().canonicalize().unwrap();
        let parse = |rest: &str| format!("a={}{rest}", program.display()).parse::<TargetSpec>();
        let expected =
            |daemons: Option<&str>| Source::Program(program.clone(), daemons.map(str::to_owned));
        assert_eq!(parse("").unwrap().source, expected(None));
        let mixed = "corosync-lite:corosync";
        assert_eq!(
            parse(&format!(":{mixed}")).unwrap().source,
            expected(Some(mixed))
        );
        assert!(parse(":").is_err());
    }
}
