//! Three nodes with real agents, which a test drives as an admin and systemd would.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use corosync_os::locks::Unpoisoned as _;
use tempfile::TempDir;

use super::fake::{Fake, Machine, NAMES, Program, Run, World, disk_in, words};
use crate::{
    commands::shares,
    host::{Host, settings::Settings},
    turn::{
        agent::Agent,
        schedule::{PAUSE, Step},
    },
    view::{NodeView, Snapshot, State, outcome},
};

const STAY_UP: Duration = Duration::from_millis(250);

/// The watches that are enabled, by node and share. One that has exited has no agent.
pub(super) type Watches = BTreeMap<(usize, String), Option<Agent>>;

pub(super) struct Nodes {
    root: TempDir,
    world: Arc<Mutex<World>>,
    pub(super) hosts: [Host; 3],
    pub(super) watches: Watches,
}

impl Nodes {
    pub(super) fn new() -> Self {
        // In memory, the many syncs of a turn take no time.
        let root = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o700)).unwrap();
        let world = Arc::<Mutex<World>>::default();
        let hosts = [0, 1, 2].map(|id| {
            let fake = Arc::new(Fake {
                world: Arc::clone(&world),
                id,
                tree: root.path().join("tree"),
            });
            let own = root.path().join(NAMES[id]);
            Host {
                node: NAMES[id].to_owned(),
                disk: disk_in(&own),
                surveyor: fake.clone(),
                ask: |_| Ok(None),
                systemd: fake.clone(),
                cluster: fake.clone(),
                clock: fake.clone(),
                knocker: fake,
            }
        });
        Self {
            root,
            world,
            hosts,
            watches: BTreeMap::new(),
        }
    }

    /// All nodes run the unit `web`, with the share of that name, whose file `conf` says `old`.
    pub(super) fn serving() -> Self {
        let mut nodes = Self::new();
        nodes.save("web/conf", "old");
        nodes.share("web", &["web"]);
        nodes.assert_all_have("web", "old");
        nodes
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unpoisoned()
    }

    /// Changes the unit `web` on some nodes.
    pub(super) fn with_web(&self, ids: &[usize], change: impl Fn(&mut Program)) {
        for id in ids {
            change(
                self.world().machines[*id]
                    .programs
                    .get_mut("web.service")
                    .unwrap(),
            );
        }
    }

    pub(super) fn copy(&self, id: usize, share: &str) -> PathBuf {
        self.root.path().join(format!("copy-{id}-{share}"))
    }

    /// Shares a directory on all nodes, with units that are running.
    pub(super) fn share(&mut self, name: &str, units: &[&str]) {
        for id in 0..3 {
            let settings = Settings {
                directory: Some(self.copy(id, name)),
                units: units.iter().map(ToString::to_string).collect(),
                ..Settings::default()
            };
            self.hosts[id].disk.save(name, &settings).unwrap();
            for unit in units {
                let programs = &mut self.world().machines[id].programs;
                let program = programs.entry(format!("{unit}.service")).or_default();
                program.reads.insert(self.copy(id, name));
                program.start();
            }
            self.watches.insert((id, name.to_owned()), None);
        }
        self.settle();
    }

    /// An empty text deletes the file.
    pub(super) fn save(&mut self, path: &str, text: &str) {
        let path = self.root.path().join("tree").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        match text {
            "" => fs::remove_file(path).unwrap(),
            _ => fs::write(path, text).unwrap(),
        }
        self.note_change();
    }

    /// A path beside those of the nodes. `tree` stands in for the mount point.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    /// Does what an event of the mount does.
    pub(super) fn note_change(&mut self) {
        self.watches
            .values_mut()
            .flatten()
            .for_each(Agent::note_change);
    }

    /// Lets a watch take one step, and first starts it if it has exited. Returns `Err` if it was killed.
    pub(super) fn step(&mut self, id: usize, share: &str) -> Result<Option<Step>, ()> {
        let host = &self.hosts[id];
        let watch = self.watches.get_mut(&(id, share.to_owned())).unwrap();
        let step = catch_unwind(AssertUnwindSafe(|| {
            if watch.is_none() {
                let mut agent = Agent::new(host, share, STAY_UP).unwrap();
                agent.prepare().and_then(|()| agent.start()).ok()?;
                *watch = Some(agent);
            }
            watch.as_mut()?.step()
        }));
        step.map_err(|panic| {
            *watch = None;
            if !std::mem::take(&mut self.world.lock().unpoisoned().is_killed) {
                resume_unwind(panic);
            }
        })
    }

    /// Does what systemd does after a watch has exited.
    pub(super) fn clean_up(&self, id: usize, share: &str) {
        let agent = Agent::new(&self.hosts[id], share, STAY_UP).unwrap();
        agent.after_exit().unwrap();
        self.world().machines[id].downtime = Some(5);
    }

    pub(super) fn stop_watch(&mut self, id: usize, share: &str) {
        self.watches.insert((id, share.to_owned()), None);
        self.world().machines[id].unwatched.insert(share.to_owned());
        self.clean_up(id, share);
    }

    /// The watch starts again with its next step.
    pub(super) fn restart_watch(&mut self, id: usize, share: &str) {
        self.watches.insert((id, share.to_owned()), None);
        self.clean_up(id, share);
    }

    pub(super) fn cut_power(&mut self, id: usize) {
        self.world().machines[id].is_off = true;
        for (_, watch) in self.watches.iter_mut().filter(|(key, _)| key.0 == id) {
            *watch = None;
        }
    }

    pub(super) fn boot(&mut self, id: usize) {
        shares::put_back(&self.hosts[id]).unwrap();
        let machine = &mut self.world().machines[id];
        (machine.is_off, machine.downtime) = (false, None);
        machine
            .programs
            .values_mut()
            .for_each(|program| program.start());
    }

    /// Lets each watch of these nodes take one step, after a pause. Returns whether any has something left to do.
    pub(super) fn round(&mut self, ids: &[usize]) -> bool {
        self.world().now += PAUSE;
        let mut is_busy = false;
        for (id, share) in Vec::from_iter(self.watches.keys().cloned()) {
            let is_stopped =
                |machine: &Machine| machine.is_off || machine.unwatched.contains(&share);
            if ids.contains(&id) && !is_stopped(&self.world().machines[id]) {
                let step = self.step(id, &share).unwrap();
                is_busy |= !matches!(step, Some(Step::Rest | Step::Halt | Step::Yield));
            }
        }
        is_busy
    }

    /// Lets the watches of these nodes work until they only wait.
    pub(super) fn settle_on(&mut self, ids: &[usize]) {
        // A report that is written late in one round shows in the next.
        let has_settled = (0..20).any(|_| !self.round(ids) && !self.round(ids));
        assert!(has_settled, "the watches do not come to rest");
    }

    pub(super) fn settle(&mut self) {
        self.settle_on(&[0, 1, 2]);
    }

    pub(super) fn retry(&self, share: &str) {
        shares::retry(&*self.hosts[1].cluster, share, false, &mut Vec::new()).unwrap();
    }

    pub(super) fn force(&self, share: &str) {
        shares::retry(&*self.hosts[1].cluster, share, true, &mut Vec::new()).unwrap();
    }

    /// What `pmxcfs shares` shows on the second node.
    pub(super) fn view(&self, share: &str) -> Vec<NodeView> {
        let cluster = &*self.hosts[1].cluster;
        let snapshot = Snapshot::read(cluster, share).unwrap();
        snapshot.view(cluster).unwrap().nodes
    }

    /// What `pvecm status` says on the second node.
    pub(super) fn problems(&self, share: &str) -> Vec<String> {
        let cluster = &*self.hosts[1].cluster;
        let problems = Snapshot::read(cluster, share).unwrap().problems(cluster);
        problems
            .iter()
            .map(|it| format!("{}: {}; {}", it.title, it.what, it.remedy))
            .collect()
    }

    pub(super) fn states(&self, share: &str) -> Vec<State> {
        self.view(share).iter().map(|node| node.state).collect()
    }

    /// What `pmxcfs shares wait` exits with, unless it still waits.
    pub(super) fn exit_code(&self, share: &str) -> Option<u8> {
        outcome(&self.view(share))
    }

    /// The contents of a copy.
    pub(super) fn has(&self, id: usize, share: &str) -> String {
        words([&*self.copy(id, share)])
    }

    /// What a unit runs with, if it is up.
    pub(super) fn serves(&self, id: usize, unit: &str) -> Option<String> {
        let program = &self.world().machines[id].programs[&format!("{unit}.service")];
        (program.run == Run::Up).then(|| program.loaded.clone())
    }

    /// On how many nodes a unit has ever read this word.
    pub(super) fn count_readers(&self, word: &str) -> usize {
        let world = self.world();
        let readers = world.machines.iter().filter(|machine| {
            let mut read = machine
                .programs
                .values()
                .flat_map(|program| &program.history);
            read.any(|text| text.contains(word))
        });
        readers.count()
    }

    /// Each node has this in the copy of a share, and runs the unit of the same name with it.
    #[track_caller]
    pub(super) fn assert_all_have(&self, share: &str, text: &str) {
        for (id, node) in NAMES.iter().enumerate() {
            assert_eq!(self.has(id, share), text, "the copy on {node}");
            assert_eq!(
                self.serves(id, share).as_deref(),
                Some(text),
                "the unit on {node}"
            );
        }
    }
}
