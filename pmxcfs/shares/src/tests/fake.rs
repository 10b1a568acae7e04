//! Stands in for systemd, the cluster and the clock of three hosts.
//!
//! A word in the shared files says what they do:
//!
//! | word | effect |
//! |---|---|
//! | `typo` | the check fails |
//! | `crash` | the unit fails when it reads them |
//! | `quit` | the unit exits without an error |
//! | `wrong` | the probe fails |
//! | `fails-on-n2` | like `wrong`, but only on that node |
//! | `needs-X` | like `typo`, unless the unit also reads the word `has-X` |
//! | `splitting` | the node loses the others while a unit runs with them, but can still write, as with `two_node` |
//! | `no-ssh` | no other node can connect to sshd while a unit runs with them |
//! | `cutting` | the node is cut off while a unit runs with them |

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use corosync_os::locks::Unpoisoned as _;
use pmxcfs_core::memdb::{LOCK_LIFETIME_SECS, join, split};

use crate::{
    cluster::{Cluster, Priority, SameDaemon, locks::TurnLocks, members::Members},
    copy::restricted::RestrictedCopy,
    files::{
        Content, Entry, Listing,
        directory::Directory,
        remove,
        rules::{RULES_FILE, Rules},
    },
    host::{
        knock::Knocker,
        settings::Disk,
        survey::{self, Surveyor},
        time::Clock,
    },
    records::{Records, survey::Finding},
    systemd::{
        Job, Systemd,
        hook::{Hook, Printed},
        unit::Unit,
    },
};

pub(super) const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The same for all faults, since a caller cannot tell them apart.
const FAILED: &str = "the call has failed";

/// What happens at one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It fails, without an effect.
    Refusal,
    /// It has its effect, and fails all the same.
    LostAnswer,
    /// The watch is killed just before it.
    Kill,
}

/// The payload of the panic that ends a killed watch.
pub(super) struct Killed;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Run {
    #[default]
    Stopped,
    Up,
    Failed,
    Quit,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) run: Run,
    /// The copies that it reads.
    pub(super) reads: BTreeSet<PathBuf>,
    /// The words of the files that it has read last.
    pub(super) loaded: String,
    /// All that it has ever read.
    pub(super) history: Vec<String>,
    /// More lines for `systemctl show`.
    pub(super) more: &'static str,
    pub(super) starts: u32,
    /// Whether it would start with other arguments.
    pub(super) is_edited: bool,
    /// Whether it fails with any files.
    pub(super) is_broken: bool,
    /// systemd forgets all about such a unit once it is idle.
    pub(super) is_disabled: bool,
    /// Whether a reload fails until it has been restarted.
    pub(super) has_old_key: bool,
}

impl Program {
    pub(super) fn start(&mut self) {
        self.starts += 1;
        (self.is_edited, self.has_old_key) = (false, false);
        self.load();
    }

    fn load(&mut self) {
        self.loaded = words(self.reads.iter().map(PathBuf::as_path));
        self.history.push(self.loaded.clone());
        self.run = match &self.loaded {
            text if self.is_broken || !is_valid(text) || text.contains("crash") => Run::Failed,
            text if text.contains("quit") => Run::Quit,
            _ => Run::Up,
        };
    }

    /// As `systemctl show` prints them.
    fn properties(&self) -> String {
        if self.is_disabled && matches!(self.run, Run::Quit | Run::Stopped) {
            return "LoadState=loaded\nActiveState=inactive".to_owned();
        }
        // A program that ends by itself does so before its unit, and one that is stopped afterwards.
        let (state, left, exited) = match self.run {
            Run::Up => ("active", 0, 0),
            Run::Failed => ("failed", 4, 3),
            Run::Quit => ("inactive", 4, 3),
            Run::Stopped => ("inactive", 3, 4),
        };
        let Self { starts, more, .. } = self;
        format!(
            "LoadState=loaded\nActiveState={state}\nInvocationID={starts}\nInactiveEnterTimestampMonotonic={starts}\n\
             InactiveExitTimestampMonotonic=1\nActiveEnterTimestampMonotonic=2\n\
             ActiveExitTimestampMonotonic={left}\nExecMainExitTimestampMonotonic={exited}\n{more}"
        )
    }
}

fn is_valid(text: &str) -> bool {
    let mut needed = text
        .split(' ')
        .filter_map(|word| word.strip_prefix("needs-"));
    !text.contains("typo") && needed.all(|name| text.contains(&format!("has-{name}")))
}

/// The contents of all files in some directories, in one line.
pub(super) fn words<'a>(directories: impl IntoIterator<Item = &'a Path>) -> String {
    let mut found = Vec::new();
    for directory in directories {
        let mut files = BTreeMap::new();
        let mut note = |path: &Path, entry: &Entry, data: &[u8]| {
            if let Content::File(_) = entry.content {
                files.insert(path.to_owned(), String::from_utf8_lossy(data).into_owned());
            }
            Ok(())
        };
        // A service also reads the backups of editors.
        if let Ok(top) = Directory::open(directory) {
            Listing::of_copy(&top, &Rules::default(), &mut note).unwrap();
        }
        files.remove(Path::new(RULES_FILE));
        found.extend(files.into_values().filter(|text| !text.is_empty()));
    }
    found.join(" ")
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Machine {
    pub(super) is_off: bool,
    /// The shares whose watches are stopped.
    pub(super) unwatched: BTreeSet<String>,
    /// Whether systemd shows the other watches as crashed, and about to start again.
    pub(super) are_watches_restarting: bool,
    /// For how many seconds the watches were down before their present run, unless that is the first since the boot.
    pub(super) downtime: Option<u64>,
    /// By the name of its unit.
    pub(super) programs: BTreeMap<String, Program>,
}

impl Machine {
    fn runs_with(&self, word: &str) -> bool {
        let mut programs = self.programs.values();
        programs.any(|program| program.run == Run::Up && program.loaded.contains(word))
    }

    fn is_connected(&self) -> bool {
        !self.is_off && !self.runs_with("cutting")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct World {
    pub(super) now: Duration,
    pub(super) machines: [Machine; 3],
    /// Each file in `priv`, with the version that has created it. The others are on the disk.
    pub(super) records: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    version: u64,
    pub(super) releases: BTreeSet<String>,
    locks: BTreeSet<String>,
    pub(super) log: Vec<String>,
    /// The next fault, and how many calls come before it.
    pub(super) fault: Option<(usize, Fault)>,
    /// Set from a kill until all threads of that watch have ended.
    pub(super) is_killed: bool,
}

/// One host's view of the world.
#[derive(Clone)]
pub(super) struct Fake {
    pub(super) world: Arc<Mutex<World>>,
    pub(super) id: usize,
    /// Stands in for the mount point.
    pub(super) tree: PathBuf,
}

impl Fake {
    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unpoisoned()
    }

    /// Where a path of the tree is on the disk, unless it is in `priv`.
    fn on_disk(&self, path: &[u8]) -> Option<PathBuf> {
        (!path.starts_with(b"priv/")).then(|| self.tree.join(str::from_utf8(path).unwrap()))
    }

    /// Makes a call that a fault can hit.
    fn call<T>(&self, effect: impl FnOnce(&mut World) -> Result<T>) -> Result<T> {
        let mut world = self.world();
        let fault = world.fault.take_if(|(before, _)| *before == 0);
        if let Some((before, _)) = &mut world.fault {
            *before -= 1;
        }
        world.is_killed |= fault == Some((0, Fault::Kill));
        if world.is_killed {
            drop(world);
            resume_unwind(Box::new(Killed));
        }
        ensure!(fault != Some((0, Fault::Refusal)), FAILED);
        let answer = effect(&mut world);
        ensure!(fault.is_none(), FAILED);
        answer
    }

    fn check_quorum(&self, world: &World) -> Result<()> {
        ensure!(world.machines[self.id].is_connected(), "no quorum");
        Ok(())
    }

    /// Makes a call that needs quorum.
    fn change<T>(&self, effect: impl FnOnce(&mut World) -> Result<T>) -> Result<T> {
        self.call(|world| {
            self.check_quorum(world)?;
            world.version += 1;
            effect(world)
        })
    }
}

impl Clock for Fake {
    fn now(&self) -> Duration {
        self.world().now
    }

    fn pause(&self, time: Duration) {
        self.world().now += time;
    }
}

impl Knocker for Fake {
    fn is_ssh_open_to(&self, _: &str, _: &Records) -> Result<bool> {
        self.change(|world| Ok(!world.machines[self.id].runs_with("no-ssh")))
    }
}

impl Surveyor for Fake {
    /// The other hosts are next to the tree.
    fn survey(
        &self,
        name: &str,
        rules: &Rules,
        nodes: &[&str],
    ) -> Result<BTreeMap<String, Finding>> {
        self.check_writable()?;
        let answer = |node: &&str| {
            let disk = disk_in(&self.tree.with_file_name(node));
            let copy = disk.copy(name, &disk.load(name).unwrap().unwrap()).unwrap();
            let finding = survey::find(&RestrictedCopy::new(copy), rules.text().unwrap());
            ((*node).to_owned(), finding)
        };
        Ok(nodes.iter().map(answer).collect())
    }
}

pub(super) fn disk_in(directory: &Path) -> Disk {
    Disk {
        settings: directory.join("settings"),
        state: directory.join("state"),
    }
}

impl Systemd for Fake {
    fn unit(&self, name: &str) -> Result<Unit> {
        self.call(|world| {
            let machine = &world.machines[self.id];
            if let Some(share) = name.strip_prefix("pmxcfs-watch@") {
                let is_stopped = machine
                    .unwatched
                    .contains(share.trim_end_matches(".service"));
                let state = if is_stopped {
                    "inactive"
                } else if machine.are_watches_restarting {
                    "activating\nSubState=auto-restart"
                } else {
                    "active"
                };
                let (ended, started) = machine.downtime.map_or((0, 1), |time| (1, 1 + time));
                let shown = format!(
                    "ActiveState={state}\nActiveExitTimestampMonotonic={ended}000000\n\
                     ActiveEnterTimestampMonotonic={started}000000"
                );
                return Ok(Unit::parse(name, &shown));
            }
            let program = machine.programs.get(name);
            let shown = program.map_or("LoadState=not-found".to_owned(), Program::properties);
            Ok(Unit::parse(name, &shown))
        })
    }

    fn recent_unit(&self, name: &str) -> Result<Unit> {
        self.unit(name)
    }

    fn has_news(&self) -> bool {
        false
    }

    fn is_edited_since_start(&self, unit: &Unit) -> bool {
        self.world().machines[self.id].programs[&unit.name].is_edited
    }

    fn run_job(&self, job: Job, unit: &str, _: Duration) -> Result<()> {
        self.call(|world| {
            let program = world.machines[self.id].programs.get_mut(unit).unwrap();
            match job {
                Job::Reload | Job::Restart if program.run != Run::Up => {}
                Job::Reload if program.has_old_key => bail!("the key is wrong"),
                Job::Reload => program.load(),
                Job::Restart | Job::Start => program.start(),
            }
            Ok(())
        })
    }

    fn has_hook(&self, _: &str, instance: &str) -> Result<bool> {
        let unit = format!("{instance}.service");
        self.call(|world| Ok(world.machines[self.id].programs.contains_key(&unit)))
    }

    fn run_hook(&self, hook: &Hook) -> Result<()> {
        self.call(|world| {
            let programs = &world.machines[self.id].programs;
            let Some(program) = programs.get(&format!("{}.service", hook.instance)) else {
                return Ok(());
            };
            let seen = program.reads.iter();
            let seen = words(seen.map(|copy| &**hook.staged.get(copy).unwrap_or(copy)));
            match hook.kind {
                "check" if !is_valid(&seen) => {
                    let output = Printed(format!("{}/conf has {seen}", hook.files.display()));
                    Err(anyhow!(output).context("the check failed"))
                }
                "probe" if program.loaded.contains("wrong") => bail!("the probe failed"),
                "probe"
                    if program
                        .loaded
                        .contains(&format!("fails-on-{}", NAMES[self.id])) =>
                {
                    bail!("the probe failed")
                }
                _ => Ok(()),
            }
        })
    }
}

impl Cluster for Fake {
    fn shared(&self, name: &str) -> PathBuf {
        self.tree.join(name)
    }

    fn check_mounted(&self) -> Result<()> {
        self.call(|_| Ok(()))
    }

    fn check_writable(&self) -> Result<()> {
        self.call(|world| self.check_quorum(world))
    }

    fn await_writable(&self) {
        // Nothing could change meanwhile.
        self.check_writable().unwrap();
    }

    fn same_daemon(&self) -> Result<SameDaemon> {
        self.check_mounted()?;
        let fake = self.clone();
        Ok(Box::new(move || fake.check_mounted()))
    }

    fn members(&self) -> Result<Members> {
        self.call(|world| {
            let is_connected = |id: usize| {
                world.machines[id].is_connected() && !world.machines[id].runs_with("splitting")
            };
            let sees = |id| id == self.id || is_connected(id) && is_connected(self.id);
            Ok(Members {
                nodes: (0..3).map(|id| (NAMES[id].to_owned(), sees(id))).collect(),
                addresses: BTreeMap::new(),
                is_complete: true,
            })
        })
    }

    fn releases(&self) -> BTreeSet<String> {
        self.world().releases.clone()
    }

    fn list(&self, directory: &[u8]) -> Result<Vec<Vec<u8>>> {
        self.call(|world| {
            if let Some(path) = self.on_disk(directory) {
                let entries = fs::read_dir(path).into_iter().flatten().flatten();
                let paths =
                    entries.map(|entry| join(directory, entry.file_name().as_encoded_bytes()));
                return Ok(paths.collect());
            }
            // A directory exists while it has files.
            let steps = world
                .records
                .keys()
                .flat_map(|path| [&path[..], split(path).0]);
            let paths = BTreeSet::from_iter(steps.filter(|path| split(path).0 == directory));
            Ok(paths.into_iter().map(<[u8]>::to_vec).collect())
        })
    }

    fn read(&self, path: &[u8]) -> Result<Vec<u8>> {
        self.call(|world| {
            Ok(match self.on_disk(path) {
                Some(path) => fs::read(path).unwrap_or_default(),
                None => world.records.get(path).cloned().unwrap_or_default().1,
            })
        })
    }

    fn write(&self, path: &[u8], data: Vec<u8>) -> Result<()> {
        self.change(|world| {
            let new = (world.version, Vec::new());
            world.records.entry(path.to_vec()).or_insert(new).1 = data;
            Ok(())
        })
    }

    fn remove(&self, path: &[u8]) -> Result<()> {
        self.change(|world| {
            world.records.remove(path);
            Ok(self.on_disk(path).map_or(Ok(()), |path| remove(&path))?)
        })
    }

    fn rename(&self, from: &[u8], to: &[u8]) -> Result<()> {
        self.change(|world| {
            let record = world.records.remove(from).context("no such file")?;
            match self.on_disk(to) {
                Some(path) => fs::write(path, record.1)?,
                None => drop(world.records.insert(to.to_vec(), record)),
            }
            Ok(())
        })
    }

    fn version_after_creation(&self, path: &[u8]) -> Result<u64> {
        self.call(|world| Ok(world.records[path].0 + 1))
    }

    fn size(&self, path: &[u8]) -> Result<u64> {
        self.call(|world| Ok(world.records[path].1.len() as u64))
    }

    fn sync(&self) -> Result<()> {
        self.check_writable()
    }

    fn lock(&self, instances: &BTreeSet<&str>) -> Result<Box<dyn TurnLocks>> {
        self.check_writable()?;
        // The watches take their steps one after another, so none has to wait.
        self.world().locks = instances.iter().map(ToString::to_string).collect();
        let (fake, refreshed) = (self.clone(), self.now());
        Ok(Box::new(Locks { fake, refreshed }))
    }

    fn is_locked(&self, instance: &str) -> bool {
        self.world().locks.contains(instance)
    }

    fn log(&self, _: Priority, text: &str) -> Result<()> {
        self.change(|world| {
            world.log.push(text.to_owned());
            Ok(())
        })
    }
}

struct Locks {
    fake: Fake,
    refreshed: Duration,
}

impl TurnLocks for Locks {
    fn check(&mut self) -> Result<()> {
        self.fake.call(|world| {
            if world.machines[self.fake.id].is_connected() {
                self.refreshed = world.now;
            }
            ensure!(
                (world.now - self.refreshed).as_secs() < LOCK_LIFETIME_SECS,
                "the lock has expired"
            );
            Ok(())
        })
    }
}

impl Drop for Locks {
    fn drop(&mut self) {
        self.fake.world().locks.clear();
    }
}
