//! The loop of `pmxcfs rollout`: follows the files, the records and the service, and reports what it sees.

use std::{path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use corosync_os::text;
use pmxcfs_client::{address::node_name, clock, mount::Mount, watch};
use pmxcfs_core::{memdb::components, merge::record::Version};

use super::{
    files::Listing,
    hook::public_message,
    members::Members,
    plan::{Plan, Step, Turns},
    record::{self, Record, Records, Report, Reported},
    restricted_copy::RestrictedCopy,
    say,
    service::{Condition, Service},
    settings::Settings,
    turn_locks::{TurnLocks, watch_of},
    unit::Unit,
    view,
};
use crate::options::RolloutOptions;

/// How often to look at what sends no events: the members, the quorum and the units.
const POLL: Duration = Duration::from_secs(3);

/// Runs until the process is ended.
pub fn run(options: &RolloutOptions) -> Result<()> {
    let mut agent = Agent::new(options)?;
    if options.after_exit {
        return agent.after_exit();
    }
    while let Err(error) = agent.check_place() {
        // This tells the other nodes, and fails for the same reason.
        agent.observe().ok();
        agent.show_error(&error);
        clock::pause(POLL);
    }
    if let Some(copy) = &agent.copy {
        copy.lock().prepare()?;
    }
    // This needs no mount, which a firewall rule of the last turn may have cut off.
    agent.go_back()?;
    agent.mount()?;
    let Records { failed, begun } = &agent.records;
    let paths = [
        options.name.as_bytes().to_vec(),
        failed.clone(),
        begun.clone(),
    ];
    let (mut watch, _) = watch::connect(&options.runtime_dir, &paths)?;
    agent.start()?;
    loop {
        let wait = match agent.step() {
            Ok(Step::Turn) => Duration::ZERO,
            Ok(Step::Pause(left)) => left,
            Ok(Step::Rest | Step::Halt | Step::Yield) => POLL,
            Err(error) => {
                agent.show_error(&error);
                clock::pause(POLL);
                agent.digest = None;
                Duration::ZERO
            }
        };
        let connections = watch.connections();
        let (events, _) = watch::burst(&mut watch, Some(wait));
        let is_shared = |path: &[u8]| components(path).next() == Some(options.name.as_bytes());
        if events.iter().any(|event| is_shared(&event.path)) {
            agent.digest = None;
        }
        if watch.connections() != connections && agent.copy.is_none() {
            // The service may have started while the mount was away.
            agent.plan.make_due();
        }
    }
}

pub(super) struct Agent<'a> {
    pub(super) options: &'a RolloutOptions,
    pub(super) node: String,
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

impl<'a> Agent<'a> {
    pub(super) fn new(options: &'a RolloutOptions) -> Result<Self> {
        let (name, node) = (&options.name, node_name()?);
        let settings = Settings::load(name)?.unwrap_or_else(|| Settings::without_copy(name));
        let shared = options.mountpoint.join(name);
        Ok(Self {
            options,
            records: Records::new(name),
            copy: settings.local_copy(name).map(RestrictedCopy::new),
            report: Report {
                copy: settings.directory.clone(),
                ..Report::default()
            },
            service: Service::new(name, settings, &shared, options.stay_up),
            plan: Plan::new(&node, None),
            node,
            shared,
            good_before: None,
            digest: None,
            status: String::new(),
        })
    }

    fn check_place(&self) -> Result<()> {
        let copy = self.copy.as_ref();
        copy.map_or(Ok(()), |copy| copy.lock().check_place().map(drop))
    }

    /// Finds out whether a turn is due at the start.
    fn start(&mut self) -> Result<()> {
        self.report.has_check = self.service.has_check()?;
        let Some(restricted) = &self.copy else {
            // A restart of such a watch is how an admin has always retried.
            self.plan.begin_anew();
            return Ok(());
        };
        restricted.start(self.shared.clone(), &self.options.runtime_dir)?;
        let (shared, copy) = (Listing::read(&self.shared)?, restricted.lock());
        self.good_before = copy.good_before();
        self.report.files = copy.proven()?.map(|good| good.digest(&self.options.name));
        let is_down = matches!(self.service.condition(), Ok(Condition::Down(_)));
        if copy.has(&shared)? && !is_down {
            self.plan = Plan::new(&self.node, self.report.files.clone());
        }
        Ok(())
    }

    /// Runs when the watch has exited, for whatever reason. systemd would delay a reload until this has ended, so
    /// that is left to the next start.
    fn after_exit(&self) -> Result<()> {
        if let Some(copy) = &self.copy {
            copy.lock().put_back()?;
        }
        let Some(mount) = self
            .mount()
            .ok()
            .filter(|mount| mount.check_writable().is_ok())
        else {
            return Ok(());
        };
        let path = self.records.report(&self.node);
        let watch = Unit::query(&format!("{}.service", watch_of(&self.options.name)))?;
        if self.copy.is_none() && watch.get("UnitFileState") == "disabled" {
            return mount.put(&path, &Version::Absent);
        }
        let Some(mut report) = record::read::<Report>(&mount, &path)? else {
            return Ok(());
        };
        report.state = Reported::Unwatched;
        report.detail.clear();
        record::write(&mount, &path, &report)
    }

    /// Decides, and takes the turn if that is the decision.
    fn step(&mut self) -> Result<Step> {
        self.go_back()?;
        // What keeps this node from its turn shall not cost the others the lock.
        self.observe()?;
        let (step, _) = self.decide()?;
        if step != Step::Turn {
            return Ok(step);
        }
        ensure!(
            self.mount()?.check_writable().is_ok(),
            "this node is read-only, so the turn waits; see 'pvecm status'"
        );
        let instances = self.service.settings.instances(&self.options.name);
        let mut locks = TurnLocks::take(&self.options.mountpoint, &instances)?;
        self.digest = None;
        let (step, seen) = self.decide()?;
        if step == Step::Turn {
            let taken = self.turn(&seen, &mut locks);
            // A lock that cannot be released would keep all nodes waiting until it expires.
            self.retry_while_locked(&mut locks, |_| Ok(()))?;
            taken?;
        }
        Ok(step)
    }

    /// Looks at the service and at the access rule, and updates this node's report. Fails if no turn is possible.
    fn observe(&mut self) -> Result<()> {
        let mount = self.mount()?;
        let condition = self.service.condition().and_then(|condition| {
            self.service.settings.check_keys(&self.options.name)?;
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
        if mount.check_writable().is_ok() {
            record::write(&mount, &self.records.report(&self.node), &self.report)?;
        }
        condition.map(drop)
    }

    fn decide(&mut self) -> Result<(Step, Seen)> {
        let mount = self.mount()?;
        let files = match self.digest.take() {
            Some(digest) => digest,
            None => self.files()?,
        };
        self.digest = Some(files.clone());
        let turns = Turns {
            failed: record::read(&mount, &self.records.failed)?,
            begun: record::read(&mount, &self.records.begun)?,
        };
        let members = Members::read(&mount)?;
        if self.report.state == Reported::Down
            && !self.report.has_passed
            && turns.failed.as_ref().is_some_and(Record::is_retry)
        {
            self.plan.make_due();
        }
        let last = turns.last(&files, |node| members.presence(node));
        let step = self.plan.next(&files, last.as_ref(), clock::since_boot());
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

    pub(super) fn mount(&self) -> Result<Mount<'a>> {
        Mount::open(&self.options.mountpoint)
    }

    /// The digest of the shared files as they are.
    pub(super) fn files(&self) -> Result<String> {
        Ok(self.listing()?.digest(&self.options.name))
    }

    pub(super) fn listing(&self) -> Result<Listing> {
        let listing = Listing::read(&self.shared)?;
        // Without the mount, all files would seem to be gone.
        ensure!(self.mount().is_ok(), "pve-cluster has stopped");
        Ok(listing)
    }

    /// All users can read the status, so it leaves out the output of the check.
    fn show_stop(&mut self, failed: &Record) {
        let stop = view::stop_sentence(&self.options.name, &failed.node);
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
