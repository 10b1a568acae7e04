//! Acts for one share on this node: follows the files, the records and the service, and reports what it sees.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use anyhow::{Result, ensure};
use corosync_os::text;

use super::{
    Ending, Part, Turn,
    conclusion::{conclude, conclude_locked},
    group::{Claim, Group},
    partners::{Company, Partners},
    retry_while_locked,
    schedule::{End, Last, Schedule, Step},
    service::Service,
};
use crate::{
    cluster::{
        Cluster,
        locks::{TurnLocks, watch_unit},
        members::{Members, Presence},
    },
    copy::restricted::RestrictedCopy,
    files::{Digest, rules::Rules},
    host::{Host, settings::Settings, share::LocalShare},
    records::{Record, Report, Reported, Turns, last_deploy::LastDeploy},
    say,
    source::Kind,
    systemd::{hook::public_message, unit::Unit},
    view::{self, read_turns},
};

/// How often the copy is compared with the good files. An edit is to show within a minute.
const READ_COPY_EVERY: Duration = Duration::from_secs(45);
/// A watch that was down for less was only restarted. After a longer time, an admin may have stopped a unit meanwhile.
const BRIEFLY: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(crate) struct Agent {
    host: Host,
    pub(crate) share: LocalShare,
    service: Service,
    pub(crate) schedule: Schedule,
    partners: Partners,
    /// What this node tells the others.
    report: Report,
    /// The digest of a shared directory, until an event says that they have changed.
    digest: Option<Digest>,
    read_copy_at: Option<Duration>,
    /// Whether the cluster has the present report.
    is_reported: bool,
    status: String,
}

/// What a decision was based on.
struct Seen {
    /// The digest of the shared files.
    files: Digest,
    turns: Turns,
    members: Members,
    company: Company,
    /// Whether the files may enter the copy although no unit runs.
    may_go_untried: bool,
}

impl Agent {
    pub(crate) fn new(host: &Host, name: &str, stay_up: Duration) -> Result<Self> {
        let settings = host
            .disk
            .load(name)?
            .unwrap_or_else(|| Settings::without_copy(name));
        let share = LocalShare::new(host, name, settings);
        Ok(Self {
            host: host.clone(),
            report: Report {
                copy: share.settings.directory.clone(),
                knocks: share.settings.is_firewall(),
                takes_deploys: true,
                knows_rules: true,
                ..Report::default()
            },
            service: Service::new(host, share.clone(), stay_up),
            share,
            schedule: Schedule::new(&host.node, None),
            partners: Partners::default(),
            digest: None,
            read_copy_at: None,
            is_reported: false,
            status: String::new(),
        })
    }

    /// Whether only root can replace the copy. If not, this tells the other nodes.
    pub(crate) fn has_safe_place(&mut self) -> bool {
        let Err(error) = self.share.check_place() else {
            return true;
        };
        // This writes the report, and fails for the same reason.
        self.observe().ok();
        self.show_error(&error);
        false
    }

    /// Creates the copy, and undoes an interrupted turn. Fails afterwards if the daemon is stopped.
    pub(crate) fn prepare(&mut self) -> Result<()> {
        if let Some(copy) = &self.share.copy {
            copy.lock()?.prepare()?;
        }
        // This needs no mount, which a firewall rule of the last turn may have cut off.
        self.go_back()?;
        self.cluster().check_mounted()?;
        match &self.share.copy {
            // For a deploy, the first turn does that, since it has the rules.
            Some(copy) if self.share.kind() == Kind::Copied => {
                copy.lock()?.create_missing(&Rules::default())
            }
            _ => Ok(()),
        }
    }

    /// Finds out whether a turn is due at the start.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.report.has_check = self.service.has_check()?;
        let downtime = self.watch()?.downtime();
        if downtime.is_some_and(|downtime| downtime < BRIEFLY) {
            self.recall_interrupted()?;
        }
        let Some(copy) = &self.share.copy else {
            // A restart of such a watch is how an admin has always retried.
            self.schedule.begin_anew();
            return Ok(());
        };
        self.report.answers_surveys = true;
        let files = self.share.digest(&self.host)?;
        let Some(good) = self.share.accepted(&self.host, &files)? else {
            return Ok(());
        };
        let is_down =
            self.service.describe(&mut self.report).is_ok() && self.report.state == Reported::Down;
        let copy = copy.lock()?;
        let is_due = match copy.first_edit(&good)? {
            None => is_down,
            // Nobody has agreed to lose the edits, so only a node that returns without its service gives them up.
            Some(_) => copy.is_lost() || is_down && downtime.is_none(),
        };
        if !is_due {
            self.schedule = Schedule::new(&self.host.node, Some(files));
        }
        Ok(())
    }

    fn watch(&self) -> Result<Unit> {
        self.host.systemd.unit(&watch_unit(&self.share.name))
    }

    /// Finds the units that have exited in a turn which the last watch has not ended. systemd may have forgotten them.
    fn recall_interrupted(&mut self) -> Result<()> {
        let begun = self.share.records.begun.read(self.cluster())?;
        if let Some(own) = begun.filter(|begun| begun.node == self.host.node) {
            self.service.left_down.extend(own.running);
            // The first step reports a unit that is missing.
            self.service.note_left_down().ok();
        }
        Ok(())
    }

    /// Runs when the watch has exited, for whatever reason. systemd would delay a reload until this has ended, so
    /// that is left to the next start, and this waits for no other watch.
    pub(crate) fn after_exit(&self) -> Result<()> {
        if self.share.is_on_trial()
            && let Some(claim) = Group::of(&self.host, &self.share)?.try_claim()?
        {
            claim.put_back()?;
        }
        let cluster = self.cluster();
        if cluster.check_writable().is_err() {
            return Ok(());
        }
        let slot = self.share.records.report(&self.host.node);
        if !self.share.has_copy() && self.watch()?.get("UnitFileState") == "disabled" {
            return slot.remove(cluster);
        }
        let Some(mut report) = slot.read(cluster)? else {
            return Ok(());
        };
        (report.state, report.knocks) = (Reported::Unwatched, false);
        report.detail.clear();
        self.share
            .records
            .write_report(cluster, &self.host.node, &report)
    }

    /// The shared files may have changed.
    pub(crate) fn note_change(&mut self) {
        self.digest = None;
    }

    /// Whether an agent that rests should take a step, although no event has come. This costs next to nothing.
    pub(crate) fn has_news(&self) -> bool {
        let is_loosened = self
            .share
            .copy
            .as_ref()
            .is_some_and(RestrictedCopy::is_loosened);
        !self.is_reported
            || is_loosened
            || self.is_time_to_read_copy()
            || self.share.is_on_trial()
            || self.host.systemd.has_news()
    }

    /// Decides, and takes the turn if that is the decision. After an error, it reports that, and returns nothing.
    pub(crate) fn step(&mut self) -> Option<Step> {
        let step = self.try_step();
        if let Err(error) = &step {
            self.show_error(error);
            self.note_change();
        }
        step.ok()
    }

    fn try_step(&mut self) -> Result<Step> {
        self.go_back()?;
        // What keeps this node from its turn shall not cost the others the lock.
        self.observe()?;
        conclude(self.cluster(), &self.share.name)?;
        let (step, _) = self.decide()?;
        if step != Step::Turn {
            return Ok(step);
        }
        ensure!(
            self.cluster().check_writable().is_ok(),
            "this node is read-only, so the turn waits; see 'pvecm status'"
        );
        let group = Group::of(&self.host, &self.share)?;
        let mut locks = self.cluster().lock(&group.instances())?;
        let claim = group.claim()?;
        // Another watch of the group may have had a turn meanwhile, and may have been killed in it.
        claim.go_back(&mut self.service)?;
        self.observe()?;
        self.note_change();
        let (step, seen) = self.decide()?;
        let is_claimed = |part: &Part| group.0.iter().any(|share| share.name == part.share.name);
        if step == Step::Turn && seen.company.parts.iter().all(is_claimed) {
            let taken = self.turn(seen, &mut *locks, &claim);
            // A lock that cannot be released would keep all nodes waiting until it expires.
            retry_while_locked(&self.host, &mut *locks, |_| Ok(()))?;
            taken?;
            conclude_locked(self.cluster(), &self.share.name)?;
        }
        Ok(step)
    }

    /// Undoes an interrupted turn. If another watch of the group is in one with this copy, it waits for its end.
    fn go_back(&mut self) -> Result<()> {
        if !self.share.is_on_trial() {
            return Ok(());
        }
        Group::of(&self.host, &self.share)?
            .claim()?
            .go_back(&mut self.service)
    }

    /// Looks at the service, the copy and the access rule, and updates this node's report. Fails if no turn is possible.
    fn observe(&mut self) -> Result<()> {
        self.cluster().check_mounted()?;
        let observed = (self.service.describe(&mut self.report))
            .and_then(|()| self.share.check_usable(&self.host));
        if let Err(error) = &observed {
            (self.report.state, self.report.detail) = (Reported::Blocked, format!("{error:#}"));
        }
        self.look_at_copy()?;
        if self
            .share
            .copy
            .as_ref()
            .is_some_and(RestrictedCopy::take_loosened)
        {
            self.schedule.begin_anew();
        }
        // A service without a copy reads the current files when it starts.
        self.report.has_passed &= self.report.is_idle;
        let cluster = self.cluster();
        let is_writable = cluster.check_writable().is_ok();
        if is_writable {
            self.share
                .records
                .write_report(cluster, &self.host.node, &self.report)?;
        }
        self.is_reported = is_writable;
        observed
    }

    /// Finds out which files the copy has: another watch of the group may have taken the turn, or somebody may have
    /// edited it.
    fn look_at_copy(&mut self) -> Result<()> {
        let Some(copy) = &self.share.copy else {
            self.read_copy_at = Some(self.host.clock.now());
            return Ok(());
        };
        if copy.peek().versions.good_before() == self.report.good_before
            && !self.is_time_to_read_copy()
        {
            return Ok(());
        }
        copy.has_new_edits.store(false, Ordering::Relaxed);
        let copy = copy.lock()?;
        if copy.versions.is_on_trial() {
            return Ok(());
        }
        let good = copy.versions.proven()?;
        self.report.files = good.as_ref().map(|good| {
            copy.versions
                .label()
                .unwrap_or_else(|| good.files.digest(&self.share.name))
        });
        let good = good.filter(|_| copy.check_place().is_ok());
        let edited = good
            .map(|good| copy.first_edit(&good))
            .transpose()?
            .flatten();
        self.report.edited = edited.map(|path| path.display().to_string());
        (self.report.good_before, self.read_copy_at) =
            (copy.versions.good_before(), Some(self.host.clock.now()));
        Ok(())
    }

    fn is_time_to_read_copy(&self) -> bool {
        let now = self.host.clock.now();
        let has_new_edits = |copy: &RestrictedCopy| copy.has_new_edits.load(Ordering::Relaxed);
        self.read_copy_at
            .is_none_or(|then| now >= then + READ_COPY_EVERY)
            || self.share.copy.as_ref().is_some_and(has_new_edits)
    }

    fn decide(&mut self) -> Result<(Step, Seen)> {
        let files = match self.digest.take() {
            Some(digest) => digest,
            None => self.share.digest(&self.host)?,
        };
        self.digest = (!files.is_revision()).then(|| files.clone());
        let turns = read_turns(self.cluster(), &self.share.name)?;
        let members = self.cluster().members()?;
        let is_repair = |retry: &Record| match self.report.edited {
            // The admin has seen only the edits of those nodes.
            Some(_) => retry.names(&self.host.node),
            None => self.report.state == Reported::Down && !self.report.is_idle,
        };
        let retry = turns.failed.as_ref().filter(|failed| failed.is_retry());
        let is_behind = self.share.has_copy() && self.report.files.as_ref() != Some(&files);
        if is_behind || retry.is_some_and(is_repair) {
            self.schedule.make_due();
        }
        let last = self.last_turn(&files, &turns, &members)?;
        let mut step = self
            .schedule
            .next(&files, last.as_ref(), self.host.clock.now());
        let may_go_untried =
            step == Step::Turn && self.share.may_take_untried(&self.host, &members, &files)?;
        // With a record of its own, or of a node that has left, it takes the lock to remove that.
        let has_nothing_to_clear = last.as_ref().is_none_or(|last| {
            last.node != self.host.node && members.presence(&last.node) != Presence::Removed
        });
        let is_idle_copy = self.report.is_idle && self.share.has_copy();
        if step == Step::Turn && is_idle_copy && !may_go_untried && has_nothing_to_clear {
            step = Step::Yield;
        }
        let mut company = Company::default();
        // Asking during the pause lets those of all shares run at once.
        if matches!(step, Step::Pause(_) | Step::Turn) {
            let goes_first = last.is_some_and(|last| last.node == self.host.node);
            company = self.partners.ask(
                &self.host,
                &self.share,
                &mut self.service,
                &members,
                goes_first,
            )?;
        }
        if step == Step::Turn {
            step = company.delay.take().unwrap_or(step);
        }
        match (&step, &turns.failed) {
            (Step::Halt, Some(failed)) => self.show_stop(failed),
            (Step::Rest | Step::Yield, _) => self.show_note(self.note_of_edits()),
            _ => {}
        }
        Ok((
            step,
            Seen {
                files,
                turns,
                members,
                company,
                may_go_untried,
            },
        ))
    }

    /// The turn that decides what happens to these files. The node on which a deploy has failed may stay broken, and
    /// must not keep the others from going back.
    fn last_turn(&self, files: &Digest, turns: &Turns, members: &Members) -> Result<Option<Last>> {
        let Some(last) = turns.last(files, |node| members.presence(node)) else {
            return Ok(None);
        };
        let deploy = LastDeploy::read(self.cluster(), &self.share.name)?;
        let failure = deploy
            .as_ref()
            .and_then(|deploy| deploy.failure_behind(files));
        let is_excused = failure.is_some_and(|failure| failure.node == last.node);
        Ok((!is_excused || last.node == self.host.node).then_some(last))
    }

    fn turn(&mut self, seen: Seen, locks: &mut dyn TurnLocks, claim: &Claim<'_>) -> Result<()> {
        let (name, files) = (self.share.name.clone(), seen.files.clone());
        self.share
            .records
            .forget_removed(self.cluster(), &seen.members)?;
        self.recall_left_down(&seen.turns)?;
        let is_idle = self.service.is_stopped_now()?;
        // As after a rejected change was undone, or after another watch of the group has taken the turn.
        if (is_idle || self.report.state == Reported::Up) && self.has_files(&seen)? {
            match is_idle {
                true => self.clear_obsolete(&seen)?,
                false => self.share.records.clear(self.cluster(), &seen.turns)?,
            }
            self.schedule.end(End::Done, &files);
            return Ok(());
        }
        if is_idle && !seen.may_go_untried {
            return self.pass(&seen);
        }
        self.report.has_check = self.service.has_check()?;
        let parts = self.parts(seen);
        let mut turn = Turn {
            host: &self.host,
            service: &mut self.service,
            locks,
            claim,
            endings: BTreeMap::new(),
            forced: BTreeSet::new(),
            has_reloaded: false,
        };
        let began = self.host.clock.now();
        let taken = turn.take(parts);
        self.read_copy_at = None;
        if turn.has_reloaded && !self.share.has_copy() {
            // Unless the turn has succeeded, nobody knows which files the service has.
            self.report.files = None;
        }
        match turn.endings.remove(&name) {
            Some(Ending::Accepted { read, version }) => {
                if read == files {
                    (self.report.good_before, self.report.files) = (Some(version), Some(files));
                    // The turn has compared the copy, and has moved all edits aside.
                    (self.report.edited, self.read_copy_at) = (None, Some(began));
                }
                self.schedule.end(End::Done, &read);
            }
            Some(Ending::Failed) => self.schedule.end(End::Failed, &files),
            None => {}
        }
        taken
    }

    /// Whether a turn has accepted these files already. Edits of the copy count only if the admin has asked for a retry.
    fn has_files(&self, seen: &Seen) -> Result<bool> {
        let good = self.share.accepted(&self.host, &seen.files)?;
        let Some((copy, good)) = self.share.copy.as_ref().zip(good) else {
            return Ok(false);
        };
        let (copy, mut failed) = (copy.lock()?, seen.turns.failed.iter());
        let is_repair =
            failed.any(|it| it.is_retry() && it.names(&self.host.node)) || copy.is_lost();
        Ok(!is_repair || copy.first_edit(&good)?.is_none())
    }

    /// This share and those that join its turn.
    fn parts(&self, seen: Seen) -> Vec<Part> {
        let Company {
            mut parts,
            mut digests,
            ..
        } = seen.company;
        digests.insert(self.share.name.clone(), seen.files.clone());
        let earlier = seen
            .turns
            .failed
            .as_ref()
            .and_then(|failed| failed.good_before);
        parts.push(Part {
            share: self.share.clone(),
            report: self.report.clone(),
            record: Record {
                node: self.host.node.clone(),
                files: seen.files,
                good_before: self.report.good_before.or(earlier),
                ..Record::default()
            },
            turns: seen.turns,
            may_go_untried: seen.may_go_untried,
        });
        for part in &mut parts {
            part.record.beside.clone_from(&digests);
            part.record.beside.remove(&part.share.name);
        }
        parts
    }

    /// A unit that an earlier turn has left down is started, however it has exited.
    fn recall_left_down(&mut self, turns: &Turns) -> Result<()> {
        let is_own = |record: &&Record| record.node == self.host.node;
        if let Some(own) = turns.failed.as_ref().filter(is_own) {
            self.service.left_down.extend_from_slice(&own.left_down);
        }
        if turns.begun.as_ref().filter(is_own).is_some() {
            self.service.note_left_down()?;
        }
        Ok(())
    }

    /// The turn of a service that does not run. Nobody waits for this node afterwards, but files that have failed here
    /// still go no further. A copy stays due, and gets the files once they have worked elsewhere.
    fn pass(&mut self, seen: &Seen) -> Result<()> {
        self.clear_obsolete(seen)?;
        if self.share.has_copy() {
            self.schedule.end(End::Postponed, &seen.files);
            return Ok(());
        }
        say(&format!("{} is stopped, and stays so", self.share.name));
        self.schedule.end(End::Done, &seen.files);
        self.report.has_passed = true;
        // An undo to that version would also take back all changes that this node has passed.
        self.report.good_before = None;
        self.report.files = Some(seen.files.clone());
        Ok(())
    }

    /// Removes the records that would make other nodes wait for this one, or for one that has left.
    fn clear_obsolete(&self, seen: &Seen) -> Result<()> {
        let still_holds = seen
            .turns
            .failed
            .as_ref()
            .is_some_and(|failed| failed.files == seen.files);
        self.share
            .records
            .clear_if(self.cluster(), |record, has_failed| {
                record.node == self.host.node && !(has_failed && still_holds)
                    || seen.members.presence(&record.node) == Presence::Removed
            })
    }

    fn note_of_edits(&self) -> String {
        let edits = self
            .share
            .copy
            .as_ref()
            .and_then(|copy| copy.peek().versions.edits());
        edits.map_or_else(String::new, |edits| {
            let keep = match self.share.kind() {
                Kind::Deployed => "deploy them".to_owned(),
                Kind::Uncopied | Kind::Copied => {
                    format!("make them in '{}'", self.share.shared.display())
                }
            };
            format!(
                "edits of the copy were moved to '{}'; {keep}, and delete them there",
                edits.display()
            )
        })
    }

    fn cluster(&self) -> &dyn Cluster {
        &*self.host.cluster
    }

    /// All users can read the status, so it leaves out the output of the check.
    fn show_stop(&mut self, failed: &Record) {
        let stop = view::stop_sentence(&self.share.name, &failed.node);
        self.show_note(format!("{stop}; 'pmxcfs shares' says why"));
    }

    fn show_error(&mut self, error: &anyhow::Error) {
        self.show(public_message(error), &format!("{error:#}"));
    }

    fn show_note(&mut self, note: String) {
        self.show(note.clone(), &note);
    }

    /// Reports what keeps the files from the service. All users get `status`, in `systemctl status` and `pvecm doctor`.
    fn show(&mut self, status: String, for_log: &str) {
        if status == self.status {
            return;
        }
        if !status.is_empty() {
            say(for_log);
        }
        sd_notify::notify(&[sd_notify::NotifyState::Status(&text::one_line(&status))]).ok();
        self.status = status;
    }
}
