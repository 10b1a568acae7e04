//! The steps of a turn: stage, check, install, reload, probe, and record the result or go back.
//!
//! Invariants:
//! * between the installation and going back, this thread does not touch the mount, which may hang;
//! * without a copy, a turn has a result only if the daemon has run throughout, since the service finds no files otherwise;
//! * a share whose turn has no result stays due.

pub(crate) mod agent;
pub(crate) mod conclusion;
mod confirm;
pub(crate) mod group;
mod partners;
pub(crate) mod schedule;
pub(crate) mod service;
mod undo;

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    sync::mpsc,
    thread,
    time::Duration,
};

use anyhow::{Error, Result, anyhow, bail, ensure};
use corosync_os::text::ShellCommand;

use self::{
    confirm::Reach,
    group::Claim,
    schedule::Unfinished,
    service::{Evidence, Manner, Service},
};
use crate::{
    cluster::{Cluster, Priority, locks::TurnLocks, log},
    copy::Staged,
    files::Digest,
    host::{Host, share::LocalShare},
    records::{Record, Report, Turns},
    say,
    source::Kind,
    view,
};

/// How long the cluster has to take the record of a success. It covers a failover or a restart of the daemon, and
/// leaves a node that has cut itself off the time to return before its lock expires.
const RECORD_WITHIN: Duration = Duration::from_secs(20);
/// The pause between two attempts to write a record.
const RETRY: Duration = Duration::from_secs(1);

/// A share that takes part in a turn.
pub(crate) struct Part {
    pub(crate) share: LocalShare,
    /// The records before the turn.
    pub(crate) turns: Turns,
    /// What this node has reported before the turn.
    pub(crate) report: Report,
    /// Whether the files may enter the copy although no unit runs.
    pub(crate) may_go_untried: bool,
    /// The record of this turn.
    pub(crate) record: Record,
}

impl Part {
    fn kind(&self) -> Kind {
        Kind::new(&self.record.files, self.share.has_copy())
    }
}

/// How the turn of one share has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The units have read the files with this digest, which the tree had just before that version.
    Accepted {
        read: Digest,
        version: u64,
    },
    Failed,
}

/// How an attempt with some shares has ended.
enum Attempt {
    Accepted,
    /// The files have changed, or the admin has stopped the service.
    Outdated,
    /// The node has gone back.
    Failed(Error),
}

pub(crate) struct Turn<'a> {
    pub(crate) host: &'a Host,
    pub(crate) service: &'a mut Service,
    pub(crate) locks: &'a mut dyn TurnLocks,
    pub(crate) claim: &'a Claim<'a>,
    /// By the name of the share. They count even if the turn ends with an error afterwards.
    pub(crate) endings: BTreeMap<String, Ending>,
    /// The shares whose files the admin has forced.
    pub(crate) forced: BTreeSet<String>,
    /// Whether the units may have read any files.
    pub(crate) has_reloaded: bool,
}

impl Turn<'_> {
    pub(crate) fn take(&mut self, parts: Vec<Part>) -> Result<()> {
        let (mut begun, mut version) = (Vec::new(), 0);
        for mut part in parts {
            match part.turns.unfinished(&self.host.node, &part.record.files) {
                Unfinished::None => {}
                Unfinished::Once => part.record.why = "second attempt".to_owned(),
                Unfinished::Twice => {
                    let why = "two turns were left unfinished; the files may cut the node off or crash it";
                    self.fail(&part, why)?;
                    continue;
                }
            }
            part.record.running = self
                .service
                .with_shares(slice::from_ref(&part.share), |it| it.stamps_if_forgotten())?;
            version = part.share.records.begin(self.cluster(), &part.record)?;
            if part
                .share
                .records
                .take_force(self.cluster(), &part.record.files)?
            {
                self.forced.insert(part.share.name.clone());
            }
            begun.push(part);
        }
        self.try_together_then_alone(&begun, version)
    }

    /// If the shares fail together, each is tried beside the copies that the others have by then. So a mistake in one
    /// holds up only those that need it.
    fn try_together_then_alone(&mut self, parts: &[Part], version: u64) -> Result<()> {
        let all = BTreeSet::from_iter(0..parts.len());
        let mut accepted = BTreeSet::new();
        // Why each combination of new files has failed.
        let mut failures = BTreeMap::new();
        loop {
            let singles = all.iter().map(|part| &accepted | &BTreeSet::from([*part]));
            let mut combinations = [all.clone()].into_iter().chain(singles);
            let Some(next) = combinations.find(|it| *it != accepted && !failures.contains_key(it))
            else {
                break;
            };
            let tried = Vec::from_iter(next.difference(&accepted).map(|part| &parts[*part]));
            match self.attempt(&tried, version)? {
                Attempt::Accepted => accepted = next,
                Attempt::Failed(error) => drop(failures.insert(next, format!("{error:#}"))),
                // The failure is recorded all the same, so that this node goes first with the next files.
                Attempt::Outdated if !failures.is_empty() => break,
                Attempt::Outdated => {
                    let mut open = all.difference(&accepted).map(|part| &parts[*part].share);
                    return open.try_for_each(|share| share.records.begun.remove(self.cluster()));
                }
            }
        }
        // What has failed with all new files is what the admin has to correct.
        let mut failed = all.difference(&accepted);
        failed.try_for_each(|part| self.fail(&parts[*part], &failures[&all]))
    }

    fn attempt(&mut self, parts: &[&Part], version: u64) -> Result<Attempt> {
        let shares = Vec::from_iter(parts.iter().map(|part| match part.kind() {
            // The mount has no such files.
            Kind::Deployed => part.share.named_by(part.share.directory()),
            Kind::Uncopied | Kind::Copied => part.share.clone(),
        }));
        let others = self.service.replace_shares(shares);
        let attempt = self.try_files(parts, version);
        self.service.replace_shares(others);
        for copy in parts.iter().filter_map(|part| part.share.copy.as_ref()) {
            copy.lock()?.versions.discard_staged()?;
        }
        attempt
    }

    fn try_files(&mut self, parts: &[&Part], version: u64) -> Result<Attempt> {
        let is_mounted = self.cluster().same_daemon()?;
        let checked = self.stage_and_check(parts);
        let units = self.service.units()?;
        self.locks.check()?;
        self.cluster().check_writable()?;
        let has_copies = parts.iter().all(|part| part.share.has_copy());
        let has_changed = match &checked {
            // What was staged and checked cannot change.
            Ok(staged) if has_copies => staged.is_none(),
            _ => self.digests(parts)? != expected(parts),
        };
        if has_changed {
            return Ok(Attempt::Outdated);
        }
        is_mounted()?;
        let staged = match checked {
            Ok(Some(staged)) => staged,
            Ok(None) => return Ok(Attempt::Outdated),
            Err(error) => return Ok(Attempt::Failed(error)),
        };
        if self.service.is_stopped(&units) && !parts.iter().all(|part| part.may_go_untried) {
            // The admin has stopped it during the check.
            return Ok(Attempt::Outdated);
        }

        let mut shares = parts.iter().map(|part| &part.share);
        let firewall =
            shares.find(|share| share.settings.is_firewall() && !self.forced.contains(&share.name));
        let firewall = firewall.filter(|_| has_copies && !units.is_empty());
        let reach = Reach::find(self.host, firewall)?;
        let applied = self.install_and_apply(parts, staged);
        let mut read = expected(parts);
        if !has_copies {
            read = self.digests(parts)?;
            is_mounted()?;
        }
        let (evidence, mut reports) = match applied {
            Ok(applied) => applied,
            Err(error) => return Ok(self.give_up(error)),
        };
        for ((report, part), read) in reports.iter_mut().zip(parts).zip(&read) {
            report.files = (*read == part.record.files).then(|| read.clone());
            report.good_before = report.files.as_ref().map(|_| version);
        }
        if let Some((peer, firewall)) = self.confirm(parts, &reach)?.zip(firewall) {
            let advice = if_meant(firewall);
            return Ok(self.give_up(anyhow!(
                "{peer} could no longer connect to this node's sshd; {advice}"
            )));
        }
        self.accept(parts, read, evidence, version)?;
        // Only now, since a crash until here would still put the previous files back.
        retry_while_locked(self.host, self.locks, |cluster| {
            for (Part { share, turns, .. }, report) in parts.iter().zip(&reports) {
                share
                    .records
                    .write_report(cluster, &self.host.node, report)?;
                share.records.clear(cluster, turns)?;
            }
            Ok(())
        })?;
        Ok(Attempt::Accepted)
    }

    fn accept(
        &mut self,
        parts: &[&Part],
        read: Vec<Digest>,
        evidence: Evidence,
        version: u64,
    ) -> Result<()> {
        self.claim.accept(version)?;
        for (part, read) in parts.iter().zip(read) {
            let name = &part.share.name;
            say(&match evidence {
                Evidence::Probed => format!("{name} runs with the current files"),
                Evidence::Reloaded => format!("{name} was reloaded"),
                Evidence::Copied => format!("the copy of {name} was updated"),
            });
            self.endings
                .insert(name.clone(), Ending::Accepted { read, version });
        }
        Ok(())
    }

    fn digests(&self, parts: &[&Part]) -> Result<Vec<Digest>> {
        parts
            .iter()
            .map(|part| part.share.digest(self.host))
            .collect()
    }

    /// Returns what it has staged for each copy; or nothing, without a check, if those are other files than the turn
    /// has begun with. So all staged files are from one version of the tree.
    fn stage_and_check(&self, parts: &[&Part]) -> Result<Option<Vec<Staged>>> {
        let mut all = Vec::new();
        for part @ Part { share, record, .. } in parts {
            let Some(copy) = &share.copy else {
                continue;
            };
            let copy = copy.lock()?;
            let (files, mut staged) = share.stage(self.host, &copy)?;
            if files != record.files {
                return Ok(None);
            }
            // `deploy` has asked that itself.
            let is_meant = part.kind() == Kind::Deployed || self.forced.contains(&share.name);
            ensure!(
                is_meant || !staged.files.is_bare() || staged.good.files.is_bare(),
                "'{}' has become empty; {}",
                share.shared.display(),
                if_meant(share)
            );
            if staged.rules.has_exclusions() && self.service.has_check()? {
                copy.lend_excluded(&mut staged)?;
            }
            all.push(staged);
        }
        self.service.check().map(|()| Some(all))
    }

    /// Also returns what the node has to report about the units of each part.
    fn install_and_apply(
        &mut self,
        parts: &[&Part],
        staged: Vec<Staged>,
    ) -> Result<(Evidence, Vec<Report>)> {
        let copies = parts
            .iter()
            .filter_map(|part| Some((part.share.copy.as_ref()?, &part.record.files)));
        let mut manner = Manner::Reload;
        for ((copy, files), staged) in copies.zip(staged) {
            if files.is_revision() && !copy.peek().versions.has_had_turn() {
                manner = Manner::ReloadOrRestart;
            }
            copy.lock()?
                .begin_trial(staged, files.is_revision().then_some(files))?;
        }
        self.has_reloaded = true;
        // A unit that was started until now may have read the previous files.
        let units = self.service.units()?;
        let evidence = match self.service.is_stopped(&units) {
            true => Evidence::Copied,
            false => self.service.apply(&units, manner)?,
        };
        let mut reports = Vec::new();
        for part in parts {
            let mut report = Report {
                edited: None,
                ..part.report.clone()
            };
            self.service
                .with_shares(slice::from_ref(&part.share), |it| it.describe(&mut report))?;
            reports.push(report);
        }
        Ok((evidence, reports))
    }

    fn give_up(&mut self, error: Error) -> Attempt {
        Attempt::Failed(match self.claim.go_back(self.service) {
            Ok(()) => error,
            Err(worse) => anyhow!("{error:#}; {worse:#}"),
        })
    }

    /// Proves with a change in the cluster that the files have not cut this node off. If that takes too long, the node
    /// goes back, and the turn is unfinished. If they have closed SSH, this returns who has found that.
    fn confirm<'r>(&mut self, parts: &[&Part], reach: &'r Reach) -> Result<Option<&'r str>> {
        let host = self.host;
        let (cluster, clock) = (&*host.cluster, &*host.clock);
        let write = || {
            cluster.check_writable()?;
            // Once a change has passed, the daemon knows which members have seen it.
            parts[0].share.records.begin(cluster, &parts[0].record)?;
            reach.check_members(host)?;
            reach.locked_out(host)
        };
        let deadline = clock.now() + RECORD_WITHIN;
        // The scope waits for a write that hangs, so that it cannot arrive after the lock is released.
        let answer = thread::scope(|scope| {
            let (written, wait) = mpsc::channel();
            let locks = &mut *self.locks;
            scope.spawn(move || {
                while clock.now() < deadline && locks.check().is_ok() {
                    if let Ok(locked_out) = write() {
                        return written.send(locked_out).ok();
                    }
                    clock.pause(RETRY);
                }
                None
            });
            wait.recv_timeout(RECORD_WITHIN)
                .map_err(|_| self.claim.go_back(self.service))
        });
        let went_back = match answer {
            Ok(locked_out) => return Ok(locked_out),
            Err(went_back) => went_back,
        };
        reach.await_members(host);
        // The record of the turn stays, and holds up the other nodes.
        went_back?;
        bail!(
            "the turn is unfinished, because this node could not reach all members after the reload"
        )
    }

    fn fail(&mut self, part: &Part, why: &str) -> Result<()> {
        let share = &part.share;
        let mut record = Record {
            why: why.to_owned(),
            left_down: self.service.left_down.clone(),
            running: Vec::new(),
            ..part.record.clone()
        };
        // Without that, the advice is only less exact.
        undo::describe(self.host, share, part.turns.failed.as_ref(), &mut record).ok();
        let stop = view::stop_sentence(&share.name, &self.host.node);
        say(&format!("{stop}: {why}"));
        retry_while_locked(self.host, self.locks, |cluster| {
            share.records.fail(cluster, &record)
        })?;
        self.endings.insert(share.name.clone(), Ending::Failed);
        let entry = match part.kind() {
            Kind::Deployed => format!("{stop}; 'pmxcfs shares' says why"),
            Kind::Uncopied | Kind::Copied => format!(
                "{stop}; 'pmxcfs shares' says what is wrong in '{}'",
                share.shared.display()
            ),
        };
        log(self.cluster(), Priority::Warning, &entry);
        Ok(())
    }

    fn cluster(&self) -> &dyn Cluster {
        &*self.host.cluster
    }
}

fn if_meant(share: &LocalShare) -> String {
    if share.kind() == Kind::Deployed {
        return "if that is meant, deploy with --may-close-ssh".to_owned();
    }
    format!(
        "if that is meant, run {}",
        ShellCommand::new("pmxcfs shares retry --force").arg(&share.name)
    )
}

/// The digests with which the turn has begun.
fn expected(parts: &[&Part]) -> Vec<Digest> {
    parts.iter().map(|part| part.record.files.clone()).collect()
}

/// Repeats a change until it works, for as long as the lock lasts.
pub(crate) fn retry_while_locked(
    host: &Host,
    locks: &mut dyn TurnLocks,
    change: impl Fn(&dyn Cluster) -> Result<()>,
) -> Result<()> {
    let (cluster, mut is_said) = (&*host.cluster, false);
    loop {
        locks.check()?;
        match cluster.check_writable().and_then(|()| change(cluster)) {
            Ok(()) => return Ok(()),
            Err(_) if is_said => {}
            Err(error) => say(&format!("cannot end the turn yet: {error:#}")),
        }
        is_said = true;
        host.clock.pause(RETRY);
    }
}
