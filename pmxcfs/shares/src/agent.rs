//! Acts for one share on this node: follows the files, the records and the service, and reports what it sees.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use corosync_os::text;

use super::{
    cluster::Cluster,
    files::Listing,
    hook::public_message,
    host::Host,
    members::Members,
    plan::{Plan, Step, Turns},
    record::{self, Record, Records, Report, Reported},
    restricted_copy::RestrictedCopy,
    say,
    service::{Condition, Service},
    settings::Settings,
    turn_locks::watch_of,
    view,
};

pub(super) struct Agent {
    pub(super) host: Host,
    pub(super) name: String,
    /// The directory in the mount.
    pub(super) shared: PathBuf,
    pub(super) records: Records,
    pub(super) service: Service,
    pub(super) copy: Option<RestrictedCopy>,
    pub(super) plan: Plan,
    /// Just before this version of the tree, the files last worked on this node.
    pub(super) good_before: Option<u64>,
    /// What this node tells the others.
    pub(super) report: Report,
    /// The digest of the shared files, until an event says that they have changed.
    digest: Option<String>,
    status: String,
}

/// What a decision was based on.
pub(super) struct Seen {
    /// The digest of the shared files.
    pub(super) files: String,
    pub(super) turns: Turns,
    pub(super) members: Members,
}

impl Agent {
    pub(super) fn new(host: &Host, name: &str, stay_up: Duration) -> Result<Self> {
        let settings = host
            .disk
            .load(name)?
            .unwrap_or_else(|| Settings::without_copy(name));
        Ok(Self {
            host: host.clone(),
            name: name.to_owned(),
            records: Records::new(name),
            copy: host.disk.copy(name, &settings).map(RestrictedCopy::new),
            report: Report {
                copy: settings.directory.clone(),
                ..Report::default()
            },
            service: Service::new(host, name, settings, stay_up),
            plan: Plan::new(&host.node, None),
            shared: host.cluster.shared(name),
            good_before: None,
            digest: None,
            status: String::new(),
        })
    }

    fn check_place(&self) -> Result<()> {
        let copy = self.copy.as_ref();
        copy.map_or(Ok(()), |copy| copy.lock().check_place().map(drop))
    }

    /// Whether only root can replace the copy. If not, this tells the other nodes.
    pub(super) fn has_safe_place(&mut self) -> bool {
        let Err(error) = self.check_place() else {
            return true;
        };
        // This writes the report, and fails for the same reason.
        self.observe().ok();
        self.show_error(&error);
        false
    }

    /// Creates the copy, and undoes an interrupted turn. Fails afterwards if the daemon is stopped.
    pub(super) fn prepare(&mut self) -> Result<()> {
        if let Some(copy) = &self.copy {
            copy.lock().prepare()?;
        }
        // This needs no mount, which a firewall rule of the last turn may have cut off.
        self.go_back()?;
        self.cluster().check_mounted()
    }

    /// Finds out whether a turn is due at the start.
    pub(super) fn start(&mut self) -> Result<()> {
        self.report.has_check = self.service.has_check()?;
        let Some(restricted) = &self.copy else {
            // A restart of such a watch is how an admin has always retried.
            self.plan.begin_anew();
            return Ok(());
        };
        let (shared, copy) = (Listing::read(&self.shared)?, restricted.lock());
        self.good_before = copy.good_before();
        self.report.files = copy.proven()?.map(|good| good.digest(&self.name));
        let is_down = matches!(self.service.condition(), Ok(Condition::Down(_)));
        if copy.has(&shared)? && !is_down {
            self.plan = Plan::new(&self.host.node, self.report.files.clone());
        }
        Ok(())
    }

    /// Runs when the watch has exited, for whatever reason. systemd would delay a reload until this has ended, so
    /// that is left to the next start.
    pub(super) fn after_exit(&self) -> Result<()> {
        if let Some(copy) = &self.copy {
            copy.lock().put_back()?;
        }
        let cluster = self.cluster();
        if cluster.check_writable().is_err() {
            return Ok(());
        }
        let path = self.records.report(&self.host.node);
        let watch = self
            .host
            .systemd
            .unit(&format!("{}.service", watch_of(&self.name)))?;
        if self.copy.is_none() && watch.get("UnitFileState") == "disabled" {
            return cluster.remove(&path);
        }
        let Some(mut report) = record::read::<Report>(cluster, &path)? else {
            return Ok(());
        };
        report.state = Reported::Unwatched;
        report.detail.clear();
        record::write(cluster, &path, &report)
    }

    /// The shared files may have changed.
    pub(super) fn note_change(&mut self) {
        self.digest = None;
    }

    /// Decides, and takes the turn if that is the decision. After an error, it reports that, and returns nothing.
    pub(super) fn step(&mut self) -> Option<Step> {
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
        let (step, _) = self.decide()?;
        if step != Step::Turn {
            return Ok(step);
        }
        ensure!(
            self.cluster().check_writable().is_ok(),
            "this node is read-only, so the turn waits; see 'pvecm status'"
        );
        let instances = self.service.settings.instances(&self.name);
        let mut locks = self.cluster().lock(&instances)?;
        self.digest = None;
        let (step, seen) = self.decide()?;
        if step == Step::Turn {
            let taken = self.turn(&seen, &mut *locks);
            // A lock that cannot be released would keep all nodes waiting until it expires.
            self.retry_while_locked(&mut *locks, |_| Ok(()))?;
            taken?;
        }
        Ok(step)
    }

    /// Looks at the service and at the access rule, and updates this node's report. Fails if no turn is possible.
    fn observe(&mut self) -> Result<()> {
        self.cluster().check_mounted()?;
        let condition = self.service.condition().and_then(|condition| {
            self.service
                .settings
                .check_keys(&self.host.disk, &self.name)?;
            self.check_place()?;
            ensure!(
                self.copy.is_none() || self.shared.is_dir(),
                "there is no directory '{}', so the copy stays as it is",
                self.shared.display()
            );
            Ok(condition)
        });
        (self.report.state, self.report.detail) = match &condition {
            Ok(Condition::Up) => (Reported::Up, String::new()),
            Ok(Condition::Stopped) => (Reported::Stopped, String::new()),
            Ok(Condition::Down(unit)) => (Reported::Down, unit.clone()),
            Err(error) => (Reported::Blocked, format!("{error:#}")),
        };
        if self
            .copy
            .as_ref()
            .is_some_and(RestrictedCopy::take_loosened)
        {
            self.plan.begin_anew();
        }
        if self.report.has_passed && condition.is_ok() && !self.service.is_stopped_now()? {
            self.report.has_passed = false;
            // Without a copy, the service has just read the present files.
            if self.copy.is_some() {
                self.plan.make_due();
            }
        }
        let cluster = self.cluster();
        if cluster.check_writable().is_ok() {
            record::write(cluster, &self.records.report(&self.host.node), &self.report)?;
        }
        condition.map(drop)
    }

    fn decide(&mut self) -> Result<(Step, Seen)> {
        let files = match self.digest.take() {
            Some(digest) => digest,
            None => self.files()?,
        };
        self.digest = Some(files.clone());
        let cluster = self.cluster();
        let turns = Turns {
            failed: record::read(cluster, &self.records.failed)?,
            begun: record::read(cluster, &self.records.begun)?,
        };
        let members = cluster.members()?;
        if self.report.state == Reported::Down
            && !self.report.has_passed
            && turns.failed.as_ref().is_some_and(Record::is_retry)
        {
            self.plan.make_due();
        }
        let last = turns.last(&files, |node| members.presence(node));
        let step = self.plan.next(&files, last.as_ref(), self.host.clock.now());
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
            },
        ))
    }

    fn note_of_edits(&self) -> String {
        let edits = self.copy.as_ref().and_then(|copy| copy.lock().edits());
        edits.map_or_else(String::new, |edits| {
            format!(
                "edits of the copy were moved to '{}'; make them in '{}', and delete them there",
                edits.display(),
                self.shared.display()
            )
        })
    }

    pub(super) fn cluster(&self) -> &dyn Cluster {
        &*self.host.cluster
    }

    /// The digest of the shared files as they are.
    pub(super) fn files(&self) -> Result<String> {
        Ok(self.listing()?.digest(&self.name))
    }

    pub(super) fn listing(&self) -> Result<Listing> {
        let listing = Listing::read(&self.shared)?;
        // Without the mount, all files would seem to be gone.
        ensure!(
            self.cluster().check_mounted().is_ok(),
            "pve-cluster has stopped"
        );
        Ok(listing)
    }

    /// All users can read the status, so it leaves out the output of the check.
    fn show_stop(&mut self, failed: &Record) {
        let stop = view::stop_sentence(&self.name, &failed.node);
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
