//! How long the first node of a cluster waits while another node is sick. It makes updates as Proxmox VE
//! does, in a ring with the timers of a new cluster. If the second node is healthy, a reader there follows the file.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;

use super::files::TargetSpec;
use super::update::{UPDATED, Updater, check};
use super::{millis, percentile};
use lab::cluster::Cluster;
use lab::daemon::Pmxcfs;
use lab::shape::Shape;
use lab::threads::{End, in_background, in_parallel};
use lab::wait::{machine_clock, now, rest};
use lab::{Disk, Lab};

/// How long a fault lasts.
const LASTS: Duration = Duration::from_secs(20);
/// Updates that begin this long after a fault show whether it delays the others more than once.
const SETTLED: Duration = Duration::from_secs(5);
/// Pause between two updates.
const GAP: Duration = Duration::from_millis(100);
/// Time before a fault, and from one restart to the next.
const STEP: Duration = Duration::from_secs(1);
/// Pause between two reads.
const READ_GAP: Duration = Duration::from_millis(1);
/// Rows that are measured at the same time. They mostly wait.
const AT_ONCE: usize = 3;

/// What happens to the last node.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    Hangs,
    /// It runs for that many milliseconds at a time.
    Stutters(u64),
    Restarts,
    HangsWhileAnotherRestarts,
    DiskHangs,
    MessagingHangs,
}

const ROWS: [(Shape, Fault); 12] = [
    (Shape::Whole(3), Fault::None),
    (Shape::Whole(2), Fault::Hangs),
    (Shape::QDevice, Fault::Hangs),
    (Shape::OneOff(3), Fault::Hangs),
    (Shape::Whole(3), Fault::Hangs),
    (Shape::Whole(3), Fault::Stutters(50)),
    (Shape::Whole(3), Fault::Stutters(2)),
    (Shape::OneOff(3), Fault::Stutters(50)),
    (Shape::Whole(3), Fault::Restarts),
    (Shape::Whole(3), Fault::DiskHangs),
    (Shape::Whole(3), Fault::MessagingHangs),
    (Shape::Whole(5), Fault::HangsWhileAnotherRestarts),
];

/// What the first node went through.
#[derive(Clone, Debug, Serialize)]
struct Wait {
    /// The longest system call, in seconds.
    longest_call_s: f64,
    /// Median of the updates that began and ended between [`SETTLED`] and the end of the fault.
    later_update_ms: Option<f64>,
    /// The longest `stat` of the file on the second node, in seconds.
    longest_read_s: Option<f64>,
    /// The error that ended the updates.
    error: Option<String>,
}

/// The results.
#[derive(Clone, Debug, Serialize)]
pub struct Waits {
    targets: Vec<String>,
    /// Each fault, with the wait on each target.
    faults: Vec<(String, Vec<Wait>)>,
}

/// Measures each fault on each target, and tells `log` which are done.
///
/// # Errors
/// If a target is no cluster of `pmxcfs`, or does not start.
pub fn measure(targets: &[TargetSpec], log: impl Fn(&str) + Sync) -> Result<Waits> {
    let row = |&(shape, fault): &(Shape, Fault)| -> Result<_> {
        let name = format!("{shape}: {fault}");
        let one = |target: &TargetSpec| {
            wait(target, shape, fault).with_context(|| format!("{}, {name}", target.name))
        };
        let waits: Result<_> = in_parallel(targets, one).into_iter().collect();
        log(&name);
        Ok((name, waits?))
    };
    let rows = ROWS.chunks(AT_ONCE).flat_map(|rows| in_parallel(rows, row));
    Ok(Waits {
        targets: targets.iter().map(|it| it.name.clone()).collect(),
        faults: rows.collect::<Result<_>>()?,
    })
}

fn wait(target: &TargetSpec, shape: Shape, fault: Fault) -> Result<Wait> {
    let (program, messaging) = target.cluster()?;
    let mut settings = shape.settings().with_messaging(messaging);
    settings.use_timers_of_a_new_cluster();
    let lab = Lab::new(shape.running())?;
    let disk = Disk::new(lab.host(shape.running()), &["/var/lib/pve-cluster"])?;
    let binaries = vec![program.to_owned(); shape.running()];
    let (mut cluster, _qdevice) = shape.start(lab, &settings, &binaries)?;
    let (root, begins) = (cluster.path(1, ""), machine_clock() + STEP);
    let update = |root: &Path, end: &End| update_until(root, end, begins);
    let second = (shape.running() > 2).then(|| cluster.path(2, UPDATED));
    let ((caused, reads), mut waits) = in_background([root.as_path()], update, || {
        in_background(second, longest_read, || {
            rest(STEP);
            fault.cause(&mut cluster, &disk, begins + LASTS)
        })
    });
    let wait = caused.and(waits.remove(0))?;
    Ok(Wait {
        longest_read_s: reads.first().map(Duration::as_secs_f64),
        ..wait
    })
}

fn longest_read(path: PathBuf, end: &End) -> Duration {
    let mut longest = Duration::ZERO;
    while !end.is_reached() {
        let start = now();
        // The file is missing until the first update.
        drop(fs::metadata(&path));
        longest = longest.max(start.elapsed());
        rest(READ_GAP);
    }
    longest
}

fn update_until(root: &Path, end: &End, fault_begins: Duration) -> Result<Wait> {
    let (mut updater, mut later, mut error) = (Updater::new(root)?, Vec::new(), None);
    while !end.is_reached() && error.is_none() {
        let since = machine_clock().saturating_sub(fault_begins);
        match updater.update() {
            Ok(took) => later.extend((since > SETTLED && since + took < LASTS).then_some(took)),
            Err(cause) => error = Some(cause.to_string()),
        }
        rest(GAP);
    }
    if error.is_none() {
        check(root, updater.count)?;
    }
    Ok(Wait {
        longest_call_s: updater.longest_call.as_secs_f64(),
        later_update_ms: (!later.is_empty()).then(|| millis(percentile(&mut later, 50))),
        longest_read_s: None,
        error,
    })
}

impl Fault {
    /// Begins the fault, and ends it at a time of the machine's clock.
    fn cause(self, cluster: &mut Cluster, disk: &Disk, ends: Duration) -> Result<()> {
        let last = cluster.binaries.len();
        let await_end = || rest(ends.saturating_sub(machine_clock()));
        let restart = |cluster: &mut Cluster, id: usize| {
            drop(cluster.pmxcfs[id - 1].take());
            // A daemon may not serve its mount before it has synchronized.
            let daemon = Pmxcfs::spawn(cluster.lab.host(id), &cluster.binaries[id - 1], &[]);
            daemon.map(|daemon| cluster.pmxcfs[id - 1] = Some(daemon))
        };
        match self {
            Self::None => await_end(),
            Self::Hangs | Self::HangsWhileAnotherRestarts => {
                cluster.pmxcfs(last)?.freeze()?;
                if matches!(self, Self::HangsWhileAnotherRestarts) {
                    restart(cluster, last - 1)?;
                }
                await_end();
                cluster.pmxcfs(last)?.thaw()?;
            }
            Self::Stutters(runs) => {
                let _stutter = cluster.pmxcfs(last)?.stutter(Duration::from_millis(runs));
                await_end();
            }
            Self::Restarts => {
                while machine_clock() < ends {
                    restart(cluster, last)?;
                    rest(STEP);
                }
            }
            Self::DiskHangs => {
                let _frozen = disk.freeze(cluster.lab.host(last))?;
                await_end();
            }
            Self::MessagingHangs => {
                cluster.corosync(last)?.freeze()?;
                await_end();
                cluster.corosync(last)?.thaw()?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => write!(f, "no fault"),
            Self::Hangs => write!(f, "a daemon hangs"),
            Self::Stutters(runs) => write!(f, "a daemon runs for {runs} ms every 2.5 s"),
            Self::Restarts => write!(f, "a daemon restarts every second"),
            Self::HangsWhileAnotherRestarts => write!(f, "a daemon hangs, another restarts"),
            Self::DiskHangs => write!(f, "a disk hangs"),
            Self::MessagingHangs => write!(f, "a messaging daemon hangs"),
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} s, ", self.longest_call_s)?;
        match (&self.error, self.later_update_ms) {
            (Some(error), _) => write!(f, "fails: {error}"),
            (None, Some(ms)) => write!(f, "{ms:.0} ms"),
            (None, None) => write!(f, "blocked"),
        }?;
        match self.longest_read_s {
            Some(seconds) => write!(f, " | {seconds:.2} s"),
            None => write!(f, " |"),
        }
    }
}

impl fmt::Display for Waits {
    /// Writes a Markdown table.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| fault | {} |",
            self.targets.join(" | readers | ") + " | readers"
        )?;
        write!(f, "|---|{}", "---|---|".repeat(self.targets.len()))?;
        for (fault, waits) in &self.faults {
            write!(f, "\n| {fault} |")?;
            waits.iter().try_for_each(|wait| write!(f, " {wait} |"))?;
        }
        Ok(())
    }
}
