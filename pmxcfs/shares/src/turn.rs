//! The steps of a turn: stage, check, install, reload, probe, and record the result or go back.
//!
//! Invariants:
//! * between the installation and going back, this thread does not touch the mount, which may hang;
//! * without a copy, a turn has a result only if the daemon has run throughout, since the service finds no files otherwise;
//! * a turn that returns without telling the plan how it has ended stays due.

use std::{sync::mpsc, thread, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail};

use super::{
    agent::{Agent, Seen},
    cluster::Cluster,
    members::Presence,
    plan::{End, Unfinished},
    record::{self, Record, Records, Report, Reported},
    say,
    service::Evidence,
    turn_locks::TurnLocks,
    unit::Unit,
    view,
};

/// How long the cluster has to take the record of a success. It covers a failover or a restart of the daemon, and
/// leaves a node that has cut itself off the time to return before its lock expires.
const RECORD_WITHIN: Duration = Duration::from_secs(20);
/// The pause between two attempts to write a record.
const RETRY: Duration = Duration::from_secs(1);

impl Agent {
    pub(super) fn turn(&mut self, seen: &Seen, locks: &mut dyn TurnLocks) -> Result<()> {
        self.records.forget_removed(self.cluster(), &seen.members)?;
        let is_own = |record: &&Record| record.node == self.host.node;
        let failed = seen.turns.failed.as_ref();
        if let Some(own) = failed.filter(is_own) {
            self.service.left_down.extend_from_slice(&own.left_down);
        }
        if seen.turns.begun.as_ref().filter(is_own).is_some() {
            self.service.note_left_down()?;
        }
        if self.service.is_stopped_now()? && !self.is_new_copy() {
            return self.pass(seen);
        }
        if self.is_served(&seen.files)? {
            self.records.clear(self.cluster())?;
            self.plan.end(End::Done, &seen.files);
            return Ok(());
        }
        let mut record = Record {
            node: self.host.node.clone(),
            files: seen.files.clone(),
            good_before: self
                .good_before
                .or(failed.and_then(|failed| failed.good_before)),
            ..Record::default()
        };
        match seen.turns.unfinished(&self.host.node, &seen.files) {
            Unfinished::None => {}
            Unfinished::Once => record.why = "second attempt".to_owned(),
            Unfinished::Twice => {
                let why =
                    "two turns were left unfinished; the files may cut the node off or crash it";
                return self.fail(record, &anyhow!(why), locks);
            }
        }
        let tried = self.try_files(record, locks);
        if let Some(copy) = &self.copy {
            copy.lock().discard_staged()?;
        }
        tried
    }

    /// A new copy gets its first files even if the service is stopped, which may be unable to start without them.
    fn is_new_copy(&self) -> bool {
        self.copy.is_some() && self.report.files.is_none()
    }

    /// Whether the copy has these files already, as after a rejected change was undone, and the service runs.
    fn is_served(&self, files: &str) -> Result<bool> {
        let Some(copy) = &self.copy else {
            return Ok(false);
        };
        if self.report.state != Reported::Up || self.report.files.as_deref() != Some(files) {
            return Ok(false);
        }
        let shared = self.listing()?;
        Ok(shared.digest(&self.name) == files && copy.lock().has(&shared)?)
    }

    fn try_files(&mut self, record: Record, locks: &mut dyn TurnLocks) -> Result<()> {
        let is_mounted = self.cluster().same_daemon()?;
        let version = self.records.begin(self.cluster(), &record)?;
        self.report.has_check = self.service.has_check()?;
        let checked = self.stage_and_check(&record.files);
        let units = self.service.units()?;
        locks.check()?;
        self.cluster().check_writable()?;
        let has_changed = match checked {
            // What was staged and checked cannot change.
            Ok(is_staged) if self.copy.is_some() => !is_staged,
            _ => self.files()? != record.files,
        };
        if has_changed {
            return self.cluster().remove(&self.records.begun);
        }
        is_mounted()?;
        if let Err(error) = checked {
            return self.fail(record, &error, locks);
        }
        if self.service.is_stopped(&units) && !self.is_new_copy() {
            // The admin has stopped it during the check.
            return self.cluster().remove(&self.records.begun);
        }

        let applied = self.install_and_apply(&units);
        let mut read = record.files.clone();
        if self.copy.is_none() {
            read = self.files()?;
            is_mounted()?;
        }
        let evidence = match applied {
            Ok(evidence) => evidence,
            Err(error) => {
                let error = match self.go_back() {
                    Ok(()) => error,
                    Err(worse) => anyhow!("{error:#}; {worse:#}"),
                };
                return self.fail(record, &error, locks);
            }
        };
        self.confirm(&record, &read, locks)?;
        if let Some(copy) = &self.copy {
            copy.lock().accept(version)?;
        }
        let name = &self.name;
        say(&match evidence {
            Evidence::Probed => format!("{name} runs with the present files"),
            Evidence::Reloaded if units.is_empty() => format!("the copy of {name} was updated"),
            Evidence::Reloaded => format!("{name} was reloaded"),
        });
        if read == record.files {
            self.good_before = Some(version);
        }
        self.report.files = (read == record.files).then_some(record.files);
        self.plan.end(End::Done, &read);
        Ok(())
    }

    /// Returns false, without a check, if the files that it has staged are not those of this digest.
    fn stage_and_check(&self, files: &str) -> Result<bool> {
        let Some(copy) = &self.copy else {
            return self.service.check(None).map(|()| true);
        };
        copy.lock().prepare()?;
        let listing = copy.lock().stage(&self.shared)?;
        if listing.digest(&self.name) != files {
            return Ok(false);
        }
        let staged = copy.lock().staged();
        self.service.check(Some(&staged)).map(|()| true)
    }

    fn install_and_apply(&mut self, units: &[Unit]) -> Result<Evidence> {
        if let Some(copy) = &self.copy {
            let copy = copy.lock();
            if let Some(aside) = copy.keep_edits()? {
                say(&format!(
                    "the copy was edited; those files are kept in '{}'",
                    aside.display()
                ));
            }
            copy.begin_trial()?;
        } else {
            // If this fails, nobody knows which files the service has.
            self.report.files = None;
        }
        if self.service.is_stopped(units) {
            return Ok(Evidence::Reloaded);
        }
        self.service.apply(units)
    }

    /// Records a success in the cluster, which also shows that the files have not cut this node off. If that takes
    /// too long, the node goes back, and the turn is unfinished. `read` is the digest of what the service has read.
    fn confirm(&mut self, begun: &Record, read: &str, locks: &mut dyn TurnLocks) -> Result<()> {
        let report = Report {
            state: Reported::Up,
            files: (read == begun.files).then(|| begun.files.clone()),
            detail: String::new(),
            ..self.report.clone()
        };
        let (host, name) = (self.host.clone(), self.name.clone());
        let (cluster, clock) = (&*host.cluster, &*host.clock);
        let write = || {
            let records = Records::new(&name);
            cluster.check_writable()?;
            record::write(cluster, &records.report(&host.node), &report)?;
            records.clear(cluster)
        };
        let deadline = clock.now() + RECORD_WITHIN;
        // The scope waits for a write that hangs, so that it cannot arrive after the record below.
        let went_back = thread::scope(|scope| {
            let (written, wait) = mpsc::channel();
            let locks = &mut *locks;
            scope.spawn(move || {
                while clock.now() < deadline && locks.check().is_ok() {
                    if write().is_ok() {
                        return written.send(()).ok();
                    }
                    clock.pause(RETRY);
                }
                None
            });
            wait.recv_timeout(RECORD_WITHIN)
                .is_err()
                .then(|| self.go_back())
        });
        let Some(went_back) = went_back else {
            return Ok(());
        };
        self.retry_while_locked(locks, |cluster| {
            record::write(cluster, &self.records.begun, begun)?;
            record::write(cluster, &self.records.report(&self.host.node), &self.report)
        })?;
        went_back?;
        bail!(
            "the turn is unfinished, because this node could not reach the cluster after the reload"
        )
    }

    /// Returns the copy and the service to the last good files, if a turn has left others there.
    pub(super) fn go_back(&mut self) -> Result<()> {
        let Some(copy) = self.copy.as_ref().filter(|copy| copy.lock().is_on_trial()) else {
            return Ok(());
        };
        copy.lock().put_back().context("cannot go back")?;
        let recovered = self.service.recover();
        copy.lock().end_trial()?;
        recovered.context("the previous files are back, but do not work either")?;
        say(&format!(
            "{} has gone back to the previous files",
            self.name
        ));
        Ok(())
    }

    fn fail(
        &mut self,
        mut record: Record,
        why: &anyhow::Error,
        locks: &mut dyn TurnLocks,
    ) -> Result<()> {
        record.why = format!("{why:#}");
        record.left_down.clone_from(&self.service.left_down);
        let stop = view::stop_sentence(&self.name, &self.host.node);
        say(&format!("{stop}: {}", record.why));
        self.retry_while_locked(locks, |cluster| self.records.fail(cluster, &record))?;
        self.plan.end(End::Failed, &record.files);
        Ok(())
    }

    /// The turn of a service that the admin has stopped. Nobody waits for this node afterwards, but files that have
    /// failed here still go no further. A copy keeps its files, since nothing here can show that the new ones work.
    fn pass(&mut self, seen: &Seen) -> Result<()> {
        self.records
            .clear_if(self.cluster(), |record, has_failed| {
                let still_holds = has_failed && record.files == seen.files;
                record.node == self.host.node && !still_holds
                    || seen.members.presence(&record.node) == Presence::Removed
            })?;
        say(&format!("{} is stopped, and stays so", self.name));
        self.plan.end(End::Done, &seen.files);
        self.report.has_passed = true;
        if self.copy.is_none() {
            // An undo to that version would also take back all changes that this node has passed.
            self.good_before = None;
            self.report.files = Some(seen.files.clone());
        }
        Ok(())
    }

    /// Repeats a change until it works, for as long as the lock lasts.
    pub(super) fn retry_while_locked(
        &self,
        locks: &mut dyn TurnLocks,
        change: impl Fn(&dyn Cluster) -> Result<()>,
    ) -> Result<()> {
        let mut is_said = false;
        loop {
            locks.check()?;
            let cluster = self.cluster();
            match cluster.check_writable().and_then(|()| change(cluster)) {
                Ok(()) => return Ok(()),
                Err(_) if is_said => {}
                Err(error) => say(&format!("cannot end the turn yet: {error:#}")),
            }
            is_said = true;
            self.host.clock.pause(RETRY);
        }
    }
}
