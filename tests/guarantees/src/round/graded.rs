//! How the graded faults of a round begin, take their course, and end.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::Round;
use crate::faults::{Fault, Graded};
use crate::graded::LARGE_FILE_BYTES;
use crate::mount::LARGE_DIRECTORY;
use crate::nodes::DATABASE_DIR;
use lab::files;
use lab::wait::{machine_clock, rest};
use lab::{Limit, Limited};

/// How long clients work on slow hardware before a node ends.
const BEFORE_THE_END: Duration = Duration::from_secs(6);

impl Round<'_> {
    pub(super) fn begin_graded(&mut self, graded: Graded, ids: &[usize]) -> Result<()> {
        if !matches!(graded, Graded::Steady | Graded::LargeFiles(_)) {
            self.hit.extend(ids);
            self.note_away(ids);
        }
        let cluster = &mut self.nodes.cluster;
        ids.iter().try_for_each(|id| match graded {
            Graded::SlowDisk(time) => cluster.lab.host(*id).set_sync_time(millis(time)),
            Graded::SlowLink(kbit) => cluster.lab.limit(*id, Limit::slow(Limited::Switch, kbit)),
            Graded::FarLink(time) => cluster.lab.set_distance(*id, millis(time)),
            Graded::SlowCpu(runs) => {
                self.stutters
                    .push(cluster.pmxcfs(*id)?.stutter(millis(runs)));
                Ok(())
            }
            _ => Ok(()),
        })
    }

    pub(super) fn last_graded(&mut self, graded: Graded, fault: &Fault) -> Result<()> {
        let (first, second) = (fault.nodes[0], fault.nodes[fault.nodes.len() - 1]);
        let cluster = &self.nodes.cluster;
        match graded {
            Graded::LargeFiles(count) => {
                self.unwritten = self.write_large_files(first, count).err()
            }
            Graded::Rejoin | Graded::BlankJoiner => {
                self.rejoin(first, graded == Graded::BlankJoiner, fault.lasts)?;
            }
            Graded::PausesInTurn(time) | Graded::PausesOverlap(time) => {
                let (first, second) = (cluster.pmxcfs(first)?, cluster.pmxcfs(second)?);
                first.freeze()?;
                rest(millis(time));
                second.freeze()?;
                let overlap = fault.lasts / 2 * u32::from(graded == Graded::PausesOverlap(time));
                rest(overlap);
                first.thaw()?;
                rest(fault.lasts - overlap);
                second.thaw()?;
            }
            Graded::DisksInTurn(time) => {
                for (slow, fast) in [(first, second), (second, first)] {
                    cluster.lab.host(slow).set_sync_time(millis(time))?;
                    cluster.lab.host(fast).set_sync_time(Duration::ZERO)?;
                    rest(fault.lasts / 2);
                }
            }
            Graded::ShutDown | Graded::PowerLoss => {
                rest(BEFORE_THE_END);
                self.end_node(first, graded)?;
                rest(fault.lasts - BEFORE_THE_END);
                self.await_progress(first % self.nodes.all().len() + 1)?;
            }
            _ => rest(fault.lasts),
        }
        Ok(())
    }

    /// Makes all hardware fast again.
    pub(super) fn end_graded(&mut self) -> Result<()> {
        let lab = &mut self.nodes.cluster.lab;
        for id in 1..=lab.hosts().len() {
            lab.host(id).set_sync_time(Duration::ZERO)?;
            if lab.host(id).pid().is_ok() {
                lab.unlimit(id)?;
            }
            lab.set_distance(id, Duration::ZERO)?;
        }
        Ok(())
    }

    fn note_away(&mut self, ids: &[usize]) {
        let away = ids.iter().map(|id| (*id, machine_clock()..=Duration::MAX));
        self.history.away.extend(away);
    }

    fn write_large_files(&mut self, id: usize, count: u32) -> Result<()> {
        for number in 0..count {
            let path = self
                .nodes
                .cluster
                .path(id, format!("{LARGE_DIRECTORY}/{number}"));
            files::unshared(|| files::replace(&path, &vec![b'x'; LARGE_FILE_BYTES as usize]))
                .with_context(|| format!("cannot write a large file on n{id}"))?;
            self.nodes.steps.fetch_add(1, Ordering::Relaxed);
        }
        self.note("large files are written");
        Ok(())
    }

    /// Restarts a node's pmxcfs after some time, and waits until it gets in.
    fn rejoin(&mut self, id: usize, is_blank: bool, away: Duration) -> Result<()> {
        let begun = machine_clock();
        self.nodes.stop_as_unit(id)?;
        self.note_down(&[id], begun);
        if is_blank {
            let host = self.nodes.cluster.lab.host(id);
            host.sh_ok(&format!("find {DATABASE_DIR} -mindepth 1 -delete"))?;
        }
        rest(away);
        self.note(&format!("n{id} starts"));
        self.start(&[id])?;
        self.note(&format!("n{id} has started"));
        self.note_away(&[id]);
        self.await_progress(id)
    }

    fn end_node(&mut self, id: usize, graded: Graded) -> Result<()> {
        let begun = machine_clock();
        self.note(&format!("n{id} ends"));
        if graded == Graded::ShutDown {
            self.nodes.stop_as_unit(id)?;
            let messaging = self.nodes.cluster.corosync[id - 1].take();
            messaging.context("no messaging daemon")?.stop()?;
        } else {
            self.nodes.cut_power(&[id])?;
            self.clients[id - 1] = None;
        }
        self.note_down(&[id], begun);
        Ok(())
    }
}

fn millis(time: u64) -> Duration {
    Duration::from_millis(time)
}
