//! A round in which one node is changed away from the cluster, and returns.
//!
//! The node may have worked in local mode or under forced quorum, or its database may have been
//! repaired or replaced by an old one. Sometimes its clock is an hour off, or it is killed while it
//! merges.
//!
//! Every acknowledged change must be in the final tree, be superseded by a change that saw it, or
//! be listed by `pmxcfs conflicts`. Without `--peers`, no change of a majority may end as a
//! conflict. A node in `--peers` that leaves may lose its own offline changes, as the C daemon
//! does.

mod ledger;

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::mount::DIRECTORY;
use super::nodes::{DATABASE_DIR, Nodes};
use lab::cluster::SYNC_DEADLINE;
use lab::conflicts::{self, await_merged};
use lab::daemon::binary;
use lab::files;
use lab::rng::Rng;
use lab::wait::{eventually_ok, rest};
use ledger::{Ledger, Side};

/// How a node gets a tree that the cluster does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    LocalMode,
    /// It is isolated, and told to expect one vote.
    ForcedQuorum,
    /// It keeps its quorum while pmxcfs is stopped on all other nodes.
    LastDaemon,
    /// A sector of its database is destroyed.
    Repair,
    Import,
    /// Its database is set back to an earlier one.
    Snapshot,
    /// It is set back to an image with offline changes that the cluster has since merged and undone.
    OldImage,
    /// The same after hundreds of sessions.
    AncientImage,
}

pub(super) const KINDS: [(Kind, &str); 8] = [
    (Kind::LocalMode, "local-mode"),
    (Kind::ForcedQuorum, "forced-quorum"),
    (Kind::LastDaemon, "last-daemon"),
    (Kind::Repair, "repair"),
    (Kind::Import, "import"),
    (Kind::Snapshot, "snapshot"),
    (Kind::OldImage, "old-image"),
    (Kind::AncientImage, "ancient-image"),
];

/// Most changes of a side in one turn.
const CHANGES: u64 = 10;
/// Size of the damage to a database.
const SECTOR: usize = 512;
/// Fewest and most sessions that an ancient image has missed. A tree remembers 512.
const SESSIONS: (u64, u64) = (100, 600);
/// By how many seconds the clock of a daemon may be off.
const CLOCK_ERRORS: [i32; 4] = [0, 0, 3600, -3600];

/// What a round has shown.
pub(super) struct Outcome {
    pub(super) acknowledged: usize,
    pub(super) conflicts: usize,
    /// The changes of an item, if one of them was lost.
    pub(super) loss: Option<String>,
}

/// A round in progress.
struct Round<'a> {
    nodes: &'a mut Nodes,
    /// The node that leaves.
    away: usize,
    others: Vec<usize>,
    ledger: Ledger,
    random: Rng,
    journal: &'a mut Vec<String>,
}

/// Runs a round in which node `away` leaves.
pub(super) fn run(
    nodes: &mut Nodes,
    (kind, away): (Kind, usize),
    (number, seed): (u32, u64),
    journal: &mut Vec<String>,
) -> Result<Outcome> {
    let all = nodes.all();
    let mut round = Round {
        others: all.iter().copied().filter(|id| *id != away).collect(),
        ledger: Ledger::new(all.len(), number),
        random: Rng::new(seed),
        nodes,
        away,
        journal,
    };
    round.set_clock()?;
    eventually_ok(SYNC_DEADLINE, "an empty tree", || round.nodes.clear())?;
    round.change(Side::Cluster)?;
    round.change(Side::Cluster)?;
    await_merged(&round.nodes.cluster)?;
    round.leave(kind)?;
    if round.nodes.peers.contains(&away) {
        // The C daemon drops its tree if its counter is lower, and no other node ever sees it.
        round.ledger.give_up_offline();
    }
    round.come_back()?;
    let cluster = &round.nodes.cluster;
    let conflicts = conflicts::open(cluster.lab.host(1))?;
    // The C daemon lets the higher counter win, and one of two nodes is no majority.
    let cluster_stands = round.nodes.peers.is_empty() && round.others.len() > 1;
    let loss = round
        .ledger
        .loss(&cluster.path(1, ""), &conflicts, cluster_stands)?;
    Ok(Outcome {
        acknowledged: round.ledger.acknowledged(),
        conflicts: conflicts.len(),
        loss,
    })
}

impl Round<'_> {
    fn leave(&mut self, kind: Kind) -> Result<()> {
        match kind {
            Kind::LocalMode => {
                self.stop(self.away)?;
                self.local_mode()
            }
            Kind::ForcedQuorum => self.forced_quorum(),
            Kind::LastDaemon => self.last_daemon(),
            Kind::Repair => self.repair(),
            Kind::Import => self.import(),
            Kind::Snapshot => self.snapshot(),
            Kind::OldImage => self.old_image(),
            Kind::AncientImage => self.ancient_image(),
        }
    }

    /// Gives the node that leaves another clock, from its next start on.
    fn set_clock(&mut self) -> Result<()> {
        let (id, error) = (self.away, *self.random.pick(&CLOCK_ERRORS));
        if self.nodes.peers.contains(&id) {
            return Ok(());
        }
        self.journal
            .push(format!("n{id} restarts with a clock error of {error} s"));
        self.nodes.cluster.set_clock(id, error)?;
        self.stop(id)?;
        self.nodes.start_missing(&[id])?;
        self.nodes.await_whole()
    }

    /// Makes some changes on a side. There, each sees the ones before.
    fn change(&mut self, side: Side) -> Result<()> {
        let id = match side {
            Side::Cluster => self.others[0],
            Side::Offline => self.away,
        };
        let root = self.nodes.cluster.path(id, "");
        let count = self.random.between(1, CHANGES);
        self.journal.push(format!("{count} changes on n{id}"));
        for _ in 0..count {
            eventually_ok(SYNC_DEADLINE, &format!("a change on n{id}"), || {
                Ok(files::unshared(|| {
                    self.ledger.change(&root, side, &mut self.random)
                })?)
            })?;
        }
        Ok(())
    }

    /// Changes on one side or both, so that either may have the higher counter.
    fn change_both(&mut self) -> Result<()> {
        self.change(Side::Offline)?;
        for _ in 0..self.random.below(3) {
            let side = *self
                .random
                .pick(&[Side::Cluster, Side::Cluster, Side::Offline]);
            self.change(side)?;
        }
        Ok(())
    }

    /// Stops pmxcfs cleanly.
    fn stop(&mut self, id: usize) -> Result<()> {
        self.journal.push(format!("pmxcfs stops on n{id}"));
        self.nodes.stop_pmxcfs(id)
    }

    /// Runs a command on the node that leaves; `pmxcfs` is the one under test.
    fn sh(&mut self, script: &str) -> Result<()> {
        self.journal.push(format!("n{}: {script}", self.away));
        let pmxcfs = format!("pmxcfs() {{ '{}' \"$@\"; }}", binary()?.display());
        let host = self.nodes.cluster.lab.host(self.away);
        host.sh_ok(&format!("set -e; {pmxcfs}; cd {DATABASE_DIR}; {script}"))?;
        Ok(())
    }

    fn local_mode(&mut self) -> Result<()> {
        if self.random.chance(500) {
            let messaging = self.nodes.cluster.corosync[self.away - 1].take();
            messaging.map_or(Ok(()), |it| it.stop())?;
        }
        for _ in 0..self.random.between(1, 2) {
            self.journal.push(format!("n{}: pmxcfs -l", self.away));
            self.nodes.cluster.start_pmxcfs(self.away, &["-l"])?;
            self.change_both()?;
            if self.random.chance(300) {
                self.journal.push("it is killed".to_owned());
                self.nodes.kill_pmxcfs(self.away)?;
            }
            self.stop(self.away)?;
        }
        Ok(())
    }

    fn forced_quorum(&mut self) -> Result<()> {
        self.nodes.cluster.lab.isolate(self.away)?;
        // With `two_node`, both keep their quorum.
        if self.others.len() > 1 {
            self.nodes.cluster.await_writable(self.away, false)?;
            self.sh("corosync-quorumtool -e 1")?;
        }
        self.change_both()?;
        self.nodes.cluster.lab.heal()
    }

    fn last_daemon(&mut self) -> Result<()> {
        let others = self.others.clone();
        others.iter().try_for_each(|id| self.stop(*id))?;
        self.change(Side::Offline)?;
        if self.random.chance(700) {
            self.stop(self.away)?;
            self.nodes.start_missing(&others)?;
            self.change(Side::Cluster)?;
        }
        Ok(())
    }

    fn repair(&mut self) -> Result<()> {
        self.stop(self.away)?;
        if self.random.chance(500) {
            self.change(Side::Cluster)?;
        }
        let dir = self.nodes.cluster.lab.host(self.away).path(DATABASE_DIR);
        let database = File::options().write(true).open(dir.join("config.db"))?;
        let sectors = database.metadata()?.len() / SECTOR as u64;
        ensure!(sectors > 1, "the database has {sectors} sectors");
        let sector = self.random.between(1, sectors - 1);
        self.journal
            .push(format!("sector {sector} of {sectors} is zeroed"));
        database.write_all_at(&[0; SECTOR], sector * SECTOR as u64)?;
        drop(database);
        self.sh("pmxcfs repair")
    }

    fn import(&mut self) -> Result<()> {
        let root = self.nodes.cluster.path(self.away, "");
        let (path, text) = self.ledger.promise(&root, &mut self.random)?;
        let host = self.nodes.cluster.lab.host(self.away);
        fs::write(host.path("/run/imported"), text)?;
        self.stop(self.away)?;
        if self.random.chance(700) {
            self.change(Side::Cluster)?;
        }
        self.sh(&format!(
            "tar -cC /run --transform 's,.*,etc/pve/{path},' imported | pmxcfs import -"
        ))
    }

    fn snapshot(&mut self) -> Result<()> {
        let (save, restore) = *self.random.pick(&[
            ("pmxcfs backup /run/old/db", "pmxcfs restore /run/old/db"),
            ("cp config.db* /run/old", "rm config.db*; cp /run/old/* ."),
        ]);
        self.stop(self.away)?;
        self.sh(&format!("rm -rf /run/old; mkdir /run/old; {save}"))?;
        self.nodes.start_missing(&[self.away])?;
        self.change(Side::Cluster)?;
        await_merged(&self.nodes.cluster)?;
        self.stop(self.away)?;
        self.sh(restore)?;
        match self.random.chance(500) {
            true => self.local_mode(),
            false => Ok(()),
        }
    }

    fn old_image(&mut self) -> Result<()> {
        self.stop(self.away)?;
        self.local_mode()?;
        self.sh("rm -rf /run/old; mkdir /run/old; cp config.db* /run/old")?;
        self.come_back()?;
        let id = self.others[0];
        self.journal.push(format!("all is deleted on n{id}"));
        let root = self.nodes.cluster.path(id, "");
        eventually_ok(SYNC_DEADLINE, "the deletions", || {
            Ok(self.ledger.delete_all(&root)?)
        })?;
        self.stop(self.away)?;
        self.sh("rm config.db*; cp /run/old/* .")
    }

    fn ancient_image(&mut self) -> Result<()> {
        self.old_image()?;
        let messaging = self.nodes.cluster.corosync[self.away - 1].take();
        messaging.map_or(Ok(()), |it| it.stop())?;
        let (id, count) = (self.others[0], self.random.between(SESSIONS.0, SESSIONS.1));
        self.journal.push(format!(
            "pmxcfs restarts {count} times on n{id}, and makes a change"
        ));
        let path = self.nodes.cluster.path(id, DIRECTORY).join("sessions");
        for session in 0..count {
            // A daemon that is killed again and again waits for seconds before it joins.
            self.nodes.stop_pmxcfs(id)?;
            self.nodes.start_missing(&[id])?;
            eventually_ok(SYNC_DEADLINE, &format!("a change on n{id}"), || {
                Ok(files::replace(&path, session.to_string().as_bytes())?)
            })?;
            self.nodes.steps.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Starts what is stopped. The node may be killed while it merges.
    fn come_back(&mut self) -> Result<()> {
        let all = self.nodes.all();
        self.journal.push("all daemons run".to_owned());
        self.nodes.start_missing(&all)?;
        if self.random.chance(300) && !self.nodes.peers.contains(&self.away) {
            self.nodes.cluster.await_online(self.away, all.len())?;
            rest(Duration::from_millis(self.random.below(50)));
            self.journal
                .push(format!("pmxcfs is killed on n{}", self.away));
            self.nodes.kill_pmxcfs(self.away)?;
            self.nodes.start_missing(&all)?;
        }
        self.nodes.await_whole()?;
        await_merged(&self.nodes.cluster)
    }
}
