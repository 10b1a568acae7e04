//! `pmxcfs rollout`: brings the changes of a directory to its service, on one node at a time.
//!
//! | module | task |
//! |---|---|
//! | `plan` | when this node takes its turn |
//! | `files` | the digest that tells whether the files have changed |
//! | `record` | what the nodes tell each other |
//! | `held` | the lock of a turn |
//! | `service`, `unit` | checking, reloading and starting; the state of a unit |
//!
//! Invariant: a turn has a result only if the daemon has run throughout, since the service finds no files otherwise.

mod files;
mod held;
mod plan;
mod record;
mod service;
mod unit;

use std::{fs::File, io, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use corosync_os::text;
use nix::sys::statfs::fstatfs;
use serde_json::Value;

pub use self::record::{StoppedRollout, stopped_rollouts};
use self::{
    held::Held,
    plan::{End, Last, Plan, Step},
    record::{Record, Records},
    service::Service,
};
use super::{mount::Mount, watch};
use crate::{address::node_name, clock, daemon::RolloutOptions, merge::record::Version};

/// How often to look at what cannot be watched: the members, and whether the mount is writable.
const LOOK: Duration = Duration::from_secs(1);
/// Pause after an error.
const RETRY: Duration = Duration::from_secs(5);

/// Runs until the process is ended.
pub(super) fn run(options: &RolloutOptions) -> Result<()> {
    let (name, node) = (&options.name, node_name()?);
    let mut rollout = Rollout {
        options,
        mountpoint: &options.mount.mountpoint,
        records: Records::new(name),
        service: Service::new(name),
        plan: Plan::new(&node),
        node,
        good_before: None,
        is_yielding: false,
        status: String::new(),
    };
    Mount::open(rollout.mountpoint)?;
    let paths = [name.as_bytes().to_vec(), rollout.records.failed.clone()];
    let (mut watch, _) = watch::connect(&options.runtime_dir, &paths)?;
    loop {
        match rollout.step() {
            Ok(Step::Rest | Step::Halt) => drop(watch::burst(&mut watch, None)),
            Ok(Step::Pause(left)) => drop(watch::burst(&mut watch, Some(left))),
            Ok(Step::Yield) => drop(watch::burst(&mut watch, Some(LOOK))),
            Ok(Step::Turn) => {}
            Err(error) => {
                rollout.show(format!("{error:#}"));
                clock::pause(RETRY);
            }
        }
    }
}

struct Rollout<'a> {
    options: &'a RolloutOptions,
    mountpoint: &'a Path,
    node: String,
    records: Records,
    service: Service,
    plan: Plan,
    /// Just before this version of the tree, the files last worked on this node.
    good_before: Option<u64>,
    /// Whether the last step was to wait for another node.
    is_yielding: bool,
    status: String,
}

/// What a decision was based on.
struct Seen {
    files: String,
    failed: Option<Record>,
}

impl<'a> Rollout<'a> {
    /// Decides, and takes the turn if that is the decision.
    fn step(&mut self) -> Result<Step> {
        let (step, _) = self.decide(false)?;
        if step != Step::Turn {
            return Ok(step);
        }
        // What keeps this node from its turn shall not cost the others the lock.
        self.service.units()?;
        ensure!(
            self.mount()?.check_writable().is_ok(),
            "this node is read-only, so the turn waits; see 'pvecm status'"
        );
        let lock = format!("pmxcfs-watch@{}", self.options.name);
        let mut held = Held::take(self.mountpoint, &lock)?;
        let root = File::open(self.mountpoint)?;
        let (step, seen) = self.decide(true)?;
        if step == Step::Turn {
            let taken = self.turn(&seen, &root, &mut held);
            // A lock that cannot be released would keep all nodes waiting until it expires.
            self.insist(&mut held, |_| Ok(()))?;
            taken?;
        }
        Ok(step)
    }

    fn decide(&mut self, has_lock: bool) -> Result<(Step, Seen)> {
        let (mount, files) = (self.mount()?, self.files()?);
        let failed = record::read(&mount, &self.records.failed)?;
        // Only the lock shows that a turn which has begun is not under way.
        let begun = match has_lock || self.is_yielding {
            true => record::read(&mount, &self.records.begun)?,
            false => None,
        };
        let members: Value = serde_json::from_slice(mount.read(b".members")?.data())?;
        let last = |record: &Record, has_failed: bool| Last {
            node: record.node.clone(),
            is_connected: members["nodelist"][&record.node]["online"] == 1,
            failed_on: has_failed.then(|| record.files.clone()),
        };
        let last = match (&failed, &begun) {
            (Some(failed), _) if failed.files == files || begun.is_none() => {
                Some(last(failed, true))
            }
            (_, begun) => begun.as_ref().map(|begun| last(begun, false)),
        };
        let step = self.plan.next(&files, last.as_ref(), clock::since_boot());
        self.is_yielding = step == Step::Yield;
        match (&step, failed.clone()) {
            (Step::Halt, Some(it)) => self.show(it.describe(&self.options.name, &mount).what),
            (Step::Rest | Step::Yield, _) => self.show(String::new()),
            _ => {}
        }
        Ok((step, Seen { files, failed }))
    }

    /// Leaves the turn due if it returns without telling the plan how it has ended.
    fn turn(&mut self, seen: &Seen, root: &File, held: &mut Held) -> Result<()> {
        let own = seen.failed.as_ref().filter(|it| it.node == self.node);
        if let Some(own) = own.filter(|_| self.service.felled.is_empty()) {
            self.service.felled.clone_from(&own.felled);
        }
        if self.service.units()?.is_empty() {
            return self.pass(seen);
        }
        let earlier = seen.failed.as_ref().and_then(|it| it.good_before);
        let mut record = Record {
            node: self.node.clone(),
            files: seen.files.clone(),
            good_before: self.good_before.or(earlier),
            ..Record::default()
        };
        let version = self.records.begin(&self.mount()?, &record)?;
        let mut result = self.service.check();
        let units = self.service.units()?;
        held.check()?;
        self.mount()?.check_writable()?;
        if self.files()? != seen.files || units.is_empty() {
            return self.mount()?.put(&self.records.begun, &Version::Absent);
        }
        let is_served = || fstatfs(root).context("pve-cluster has stopped during the turn");
        is_served()?;
        if result.is_ok() {
            result = self.service.apply(&units, self.options.stay_up);
        }
        let files = self.files()?;
        is_served()?;
        if let Err(error) = result {
            record.why = format!("{error:#}");
            record.felled.clone_from(&self.service.felled);
            self.insist(held, |mount| self.records.fail(mount, &record))?;
            self.plan.end(End::Failed, &files);
            return Ok(());
        }
        self.insist(held, |mount| {
            mount.put(&self.records.failed, &Version::Absent)?;
            mount.put(&self.records.begun, &Version::Absent)
        })?;
        say(&format!(
            "{} runs with the present files",
            self.options.name
        ));
        if files == seen.files {
            self.good_before = Some(version);
        }
        self.plan.end(End::Done, &files);
        Ok(())
    }

    /// The turn of a service that the admin has stopped. Nobody waits for this node afterwards, but files that have
    /// failed here still go no further.
    fn pass(&mut self, seen: &Seen) -> Result<()> {
        let mount = self.mount()?;
        for (path, is_failure) in [(&self.records.begun, false), (&self.records.failed, true)] {
            let own = record::read(&mount, path)?.filter(|it| it.node == self.node);
            if own.is_some_and(|it| !is_failure || it.files != seen.files) {
                mount.put(path, &Version::Absent)?;
            }
        }
        say(&format!("{} is stopped, and stays so", self.options.name));
        // An undo to that version would also take back all changes that this node has passed.
        self.good_before = None;
        self.plan.end(End::Done, &seen.files);
        Ok(())
    }

    /// Repeats a change until it works, for as long as the lock lasts.
    fn insist(&self, held: &mut Held, change: impl Fn(&Mount<'_>) -> Result<()>) -> Result<()> {
        let mut is_said = false;
        loop {
            held.check()?;
            let attempt = |mount: Mount<'_>| mount.check_writable().and_then(|()| change(&mount));
            match self.mount().and_then(attempt) {
                Ok(()) => return Ok(()),
                Err(_) if is_said => {}
                Err(error) => say(&format!("cannot end the turn yet: {error:#}")),
            }
            is_said = true;
            clock::pause(LOOK);
        }
    }

    fn mount(&self) -> Result<Mount<'a>> {
        Mount::open(self.mountpoint)
    }

    fn files(&self) -> Result<String> {
        let digest = files::digest(&self.mount()?, self.options.name.as_bytes())?;
        // Without the mount, all files would seem to be gone.
        ensure!(self.mount().is_ok(), "pve-cluster has stopped");
        Ok(digest)
    }

    /// Reports what keeps the files from the service, in the log and for `systemctl status` and `pvecm doctor`.
    fn show(&mut self, status: String) {
        if status == self.status {
            return;
        }
        if !status.is_empty() {
            say(&status);
        }
        sd_notify::notify(&[sd_notify::NotifyState::Status(&text::one_line(&status))]).ok();
        self.status = status;
    }
}

fn say(what: &str) {
    // The rollout matters more than its log.
    text::write(&mut io::stderr(), &format!("pmxcfs: {what}\n")).ok();
}
