//! A cluster on which scripts are played.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{env, fmt, fs};

use anyhow::{Context as _, Error, Result, bail, ensure};
use corosync_client::client::votequorum::Votequorum;
use nix::sys::signal::Signal;

use super::disks;
use super::rest::{self, ANSWER_TIMEOUT};
use super::script::{Build, Event, Layout, Line, Step, significant};
use lab::cluster::Cluster;
use lab::conflicts::{self, STATE};
use lab::corosync::{Corosync, FORM_DEADLINE, Settings};
use lab::daemon::{PEER_VARIABLE, Pmxcfs, RELEASE_VARIABLE, STOP_DEADLINE};
use lab::files::unshared;
use lab::tenants::{device, device_server, quick_device_section};
use lab::wait::{self, patiently};
use lab::{Host, Lab, Program, Requirement, in_time, require};

/// How long a deadlocked daemon lives, and how long systemd then waits before the restart.
const WATCHDOG: Duration = Duration::from_secs(20);
const RESTART: Duration = Duration::from_secs(1);
/// Time limit for rest, and for what a node shows. It outlasts the wait for a daemon that has announced its return.
const REST_DEADLINE: Duration = Duration::from_secs(40);
/// Time limit for a call; the daemon's own is shorter.
const CALL_DEADLINE: Duration = Duration::from_secs(90);
/// Time limits for a peer, which is expected to differ: for what it shows, and for rest and calls.
const PEER_SEE_DEADLINE: Duration = Duration::from_secs(3);
const PEER_DEADLINE: Duration = Duration::from_secs(15);
/// A line that takes longer waits for a daemon that hangs.
const LINE_DEADLINE: Duration = Duration::from_secs(240);

/// Where Proxmox VE keeps the PIDs of its virtual machines.
const GUEST_PIDS: &str = "/run/qemu-server";

fn pid_file(guest: u32) -> String {
    format!("{GUEST_PIDS}/{guest}.pid")
}

/// How a cluster is set up.
#[derive(Clone, Debug)]
pub struct Options {
    /// The pmxcfs of all nodes.
    pub binary: PathBuf,
    /// Whether that is not the daemon under test: a script then continues after a difference, and conflicts and exit
    /// codes are not checked.
    pub is_peer: bool,
    /// Token timeout of the ring.
    pub token: Duration,
    /// Whether [`Host::set_sync_time`] works.
    pub has_slow_disks: bool,
}

/// A line whose real result is not the expected one.
#[derive(Debug)]
pub struct Difference {
    line: Line,
    found: Error,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n    found: {:#}", self.line, self.found)
    }
}

/// The state of a pmxcfs that was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Daemon {
    /// Its lines in the host's log begin at that byte.
    Member {
        log_start: usize,
    },
    Stalled {
        since: Instant,
        log_start: usize,
    },
    Local,
}

/// A running cluster, and the state that the events so far have left it in.
#[derive(Debug)]
pub struct Stage {
    /// The programs of a QDevice, by host.
    devices: BTreeMap<usize, Program>,
    /// The processes that stand for guests, by host and VMID.
    guests: BTreeMap<(usize, u32), Program>,
    /// The hosts and daemons. Start and stop them only through scripts.
    pub cluster: Cluster,
    layout: Layout,
    options: Options,
    daemons: BTreeMap<usize, Daemon>,
    cut: BTreeSet<usize>,
    /// The nodes on which a script has installed the peer.
    peers: BTreeSet<usize>,
    mounts: Mounts,
}

/// Where the nodes have their mounts, for clients that run next to a script. A boot moves them.
#[derive(Clone, Debug, Default)]
pub struct Mounts(Arc<Mutex<BTreeMap<usize, PathBuf>>>);

impl Mounts {
    /// The mount of a node, or its last one.
    #[must_use]
    pub fn of(&self, id: usize) -> PathBuf {
        self.lock()[&id].clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, PathBuf>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stage {
    /// Starts all nodes, and waits until they are at rest.
    ///
    /// # Errors
    /// If a requirement is missing, or a daemon does not start.
    pub fn start(layout: Layout, options: &Options) -> Result<Self> {
        let (nodes, has_device) = (layout.nodes(), layout == Layout::QDevice);
        let lab = match options.has_slow_disks {
            true => Lab::with_slow_disks(nodes + usize::from(has_device))?,
            false => Lab::new(nodes + usize::from(has_device))?,
        };
        let mut settings = Settings::new(nodes);
        (settings.token, settings.links) = (options.token, 1);
        let mut devices = BTreeMap::new();
        match layout {
            Layout::Plain(_) => {}
            Layout::TwoNode => settings.quorum.push("two_node: 1".to_owned()),
            Layout::Unequal => settings.votes = [(1, 2)].into(),
            Layout::QDevice => {
                require(&[Requirement::Qdevice])?;
                settings.quorum.push(quick_device_section(nodes + 1));
                devices.insert(nodes + 1, device_server(lab.host(nodes + 1))?);
            }
        }
        let start = |host: &Host| {
            settings.install(host)?;
            Corosync::start(host, &settings)
        };
        let corosync = lab.hosts()[..nodes].iter().map(start);
        let corosync = corosync.collect::<Result<_>>()?;
        let binaries = vec![options.binary.clone(); nodes];
        let mut stage = Self {
            devices,
            guests: BTreeMap::new(),
            cluster: Cluster::without_pmxcfs(lab, corosync, &binaries),
            layout,
            options: options.clone(),
            daemons: BTreeMap::new(),
            cut: BTreeSet::new(),
            peers: BTreeSet::new(),
            mounts: Mounts::default(),
        };
        (1..=nodes).try_for_each(|id| stage.start_device(id))?;
        stage.await_rings()?;
        (1..=nodes).try_for_each(|id| stage.start_daemon(id, false))?;
        stage.await_rest()?;
        Ok(stage)
    }

    /// Plays lines up to the first difference; with a peer, as far as possible.
    pub fn play(&mut self, lines: &[Line]) -> Vec<Difference> {
        let hosts = self.cluster.lab.hosts().iter();
        let programs: Vec<_> = hosts.map(Host::programs).collect();
        let mut differences = Vec::new();
        for (index, line) in lines.iter().enumerate() {
            // A client does not wait between its calls.
            let is_continued = matches!(
                (&line.step, lines.get(index + 1).map(|next| &next.step)),
                (Step::Call(id, ..), Some(Step::Call(next, ..))) if id == next
            );
            let step = || self.step(&line.step, line.rests && !is_continued);
            if let Err(found) = in_time(LINE_DEADLINE, &programs, step) {
                let line = line.clone();
                differences.push(Difference { line, found });
                if !self.options.is_peer || self.check_running().is_err() {
                    break;
                }
            }
        }
        differences
    }

    /// Plays the lines of a text that has no line `cluster`.
    ///
    /// # Errors
    /// The first line that is not valid, or else the first difference.
    pub fn run(&mut self, text: &str) -> Result<()> {
        let lines = significant(text).map(|(number, text)| Line::parse(number, text, self.layout));
        let differences = self.play(&lines.collect::<Result<Vec<_>>>()?);
        let first = differences.first();
        first.map_or(Ok(()), |it| Err(Error::msg(it.to_string())))
    }

    /// The mounts of the nodes, now and later.
    #[must_use]
    pub fn mounts(&self) -> Mounts {
        self.mounts.clone()
    }

    /// Copies logs and databases to a directory that stays.
    ///
    /// # Errors
    /// If they cannot be copied.
    pub fn keep(&self) -> Result<PathBuf> {
        let databases = |host: &Host| host.disk(disks::DATABASES);
        self.cluster.lab.keep("pmxcfs-replay-", databases)
    }

    fn step(&mut self, step: &Step, rests: bool) -> Result<()> {
        let is_peer = self.options.is_peer;
        let (see_deadline, call_deadline) = match is_peer {
            true => (PEER_SEE_DEADLINE, PEER_DEADLINE),
            false => (REST_DEADLINE, CALL_DEADLINE),
        };
        match step {
            Step::See(id, view) => {
                let root = self.root(*id)?;
                return patiently(see_deadline, "shown", || unshared(|| view.check(&root)));
            }
            Step::Conflicts(..) if is_peer => return Ok(()),
            Step::Conflicts(id, count) => {
                self.root(*id)?;
                return patiently(see_deadline, "listed", || {
                    let open = conflicts::open(self.host(*id))?;
                    ensure!(open.len() == *count, "{open:?}");
                    Ok(())
                });
            }
            Step::Call(id, call, outcome) => {
                let result = match self.daemons.contains_key(id) {
                    true => call.make(self.mounts.of(*id), call_deadline),
                    false => Some("ENOTCONN".to_owned()),
                };
                outcome.check(result.as_deref())?;
            }
            Step::Heal => {
                self.cut.clear();
                self.cluster.lab.heal()?;
            }
            Step::Event(id, event) => self.happen(*id, *event, rests)?,
        }
        if rests { self.await_rest() } else { Ok(()) }
    }

    fn happen(&mut self, id: usize, event: Event, rests: bool) -> Result<()> {
        let is_possible = match event {
            Event::Cut | Event::Image => true,
            Event::Wipe | Event::Restore | Event::Install(_) => !self.daemons.contains_key(&id),
            Event::Boot => !self.is_on(id),
            _ => self.is_on(id),
        };
        ensure!(is_possible, "not possible in this state of n{id}");
        match event {
            Event::Stop => self.stop_daemon(id),
            Event::Kill => self.take_daemon(id).map(Pmxcfs::kill),
            Event::Start => self.start_daemon(id, false),
            Event::Local => self.start_daemon(id, true),
            Event::Shutdown => self.shut_down(id),
            Event::PowerLoss => {
                self.power_off(id);
                Ok(())
            }
            Event::Boot => self.boot(id, rests),
            Event::Cut => {
                self.cut.insert(id);
                self.cluster.lab.isolate(id)
            }
            Event::Force => self.force(id),
            Event::StopWaiting => self.stop_waiting(id),
            Event::Stall => self.stall(id),
            Event::Resume => self.resume(id),
            Event::Watchdog => self.kill_stalled(id),
            Event::Run(guest) => self.start_guest(id, guest),
            Event::Halt(guest) => self.stop_guest(id, guest),
            Event::Wipe => disks::wipe(self.host(id)),
            Event::Image => self.take_image(id),
            Event::Restore => disks::restore(&self.cluster.lab, id),
            Event::Install(build) => self.install(id, build),
        }
    }

    /// Starts a process, and leaves its PID where Proxmox VE looks for that of a virtual machine.
    fn start_guest(&mut self, id: usize, guest: u32) -> Result<()> {
        ensure!(!self.guests.contains_key(&(id, guest)), "it is running");
        let (host, file) = (self.host(id), pid_file(guest));
        // As with QEMU, the command line has to name the PID file.
        let script = format!("mkdir -p {GUEST_PIDS} && echo $$ >$0 && while sleep 60; do :; done");
        let program = host.start("guests", Path::new("/bin/sh"), &["-c", &script, &file])?;
        patiently(REST_DEADLINE, "the PID of the guest", || {
            let text = fs::read_to_string(host.path(&file))?;
            ensure!(text.ends_with('\n'), "it is not written yet");
            Ok(())
        })?;
        self.guests.insert((id, guest), program);
        Ok(())
    }

    fn stop_guest(&mut self, id: usize, guest: u32) -> Result<()> {
        let program = self.guests.remove(&(id, guest));
        program.context("it is not running")?.kill();
        Ok(fs::remove_file(self.host(id).path(pid_file(guest)))?)
    }

    /// A daemon that runs is held meanwhile, so that its files are from one moment.
    fn take_image(&self, id: usize) -> Result<()> {
        let runs = matches!(
            self.daemons.get(&id),
            Some(Daemon::Member { .. } | Daemon::Local)
        );
        let daemon = self.cluster.pmxcfs(id).ok().filter(|_| runs);
        daemon.map_or(Ok(()), Program::freeze)?;
        let copied = disks::take_image(&self.cluster.lab, id);
        daemon.map_or(Ok(()), Program::thaw).and(copied)
    }

    /// Chooses the pmxcfs of a node's next starts. A cluster of peers stays one.
    fn install(&mut self, id: usize, build: Build) -> Result<()> {
        let named = |variable| env::var_os(variable).with_context(|| format!("set {variable}"));
        self.cluster.binaries[id - 1] = match build {
            Build::Release if !self.options.is_peer => named(RELEASE_VARIABLE)?.into(),
            Build::Peer if !self.options.is_peer => named(PEER_VARIABLE)?.into(),
            _ => self.options.binary.clone(),
        };
        match build {
            Build::Peer => self.peers.insert(id),
            Build::Own | Build::Release => self.peers.remove(&id),
        };
        Ok(())
    }

    fn is_peer(&self, id: usize) -> bool {
        self.options.is_peer || self.peers.contains(&id)
    }

    fn start_daemon(&mut self, id: usize, is_local: bool) -> Result<()> {
        ensure!(!self.daemons.contains_key(&id), "pmxcfs is running");
        // The report of the last daemon would pass for that of this one.
        drop(fs::remove_file(self.host(id).path(STATE)));
        let log_start = self.host(id).log("pmxcfs").len();
        let (args, daemon) = match is_local {
            true => (&["-l"][..], Daemon::Local),
            false => (&[][..], Daemon::Member { log_start }),
        };
        self.mounts.lock().insert(id, self.cluster.path(id, ""));
        self.cluster.start_pmxcfs(id, args)?;
        self.daemons.insert(id, daemon);
        Ok(())
    }

    fn take_daemon(&mut self, id: usize) -> Result<Pmxcfs> {
        self.daemons.remove(&id);
        let daemon = self.cluster.pmxcfs[id - 1].take();
        daemon.context("pmxcfs is not running")
    }

    /// Sends the signals of systemd.
    fn stop_daemon(&mut self, id: usize) -> Result<()> {
        let daemon = self.take_daemon(id)?;
        daemon.program().signal(Signal::SIGTERM)?;
        // An error means that it has exited.
        drop(daemon.program().thaw());
        let status = daemon.program().wait(STOP_DEADLINE);
        if !self.is_peer(id) {
            let status = status?;
            ensure!(status.success(), "pmxcfs exited with {status}");
        }
        Ok(())
    }

    fn stall(&mut self, id: usize) -> Result<()> {
        let Some(&Daemon::Member { log_start }) = self.daemons.get(&id) else {
            bail!("pmxcfs is not running in the cluster");
        };
        let since = wait::now();
        self.daemons
            .insert(id, Daemon::Stalled { since, log_start });
        self.cluster.pmxcfs(id)?.freeze()
    }

    fn resume(&mut self, id: usize) -> Result<()> {
        let Some(&Daemon::Stalled { log_start, .. }) = self.daemons.get(&id) else {
            bail!("pmxcfs has not stalled");
        };
        self.daemons.insert(id, Daemon::Member { log_start });
        self.cluster.pmxcfs(id)?.thaw()
    }

    fn kill_stalled(&mut self, id: usize) -> Result<()> {
        let Some(&Daemon::Stalled { since, .. }) = self.daemons.get(&id) else {
            bail!("pmxcfs has not stalled");
        };
        // These two times are part of the event.
        wait::rest(WATCHDOG.saturating_sub(since.elapsed()));
        self.take_daemon(id)?.kill();
        wait::rest(RESTART);
        self.start_daemon(id, false)
    }

    /// Stops the programs in the order of their units.
    fn shut_down(&mut self, id: usize) -> Result<()> {
        if let Some(device) = self.devices.remove(&id) {
            device.stop(STOP_DEADLINE)?;
        }
        let corosync = self.cluster.corosync[id - 1].take();
        let mut stopped = corosync.map_or(Ok(()), Corosync::stop);
        if self.daemons.contains_key(&id) {
            stopped = stopped.and(self.stop_daemon(id));
        }
        self.power_off(id);
        stopped
    }

    fn power_off(&mut self, id: usize) {
        self.cluster.power_off(id);
        self.daemons.remove(&id);
        self.devices.remove(&id);
        self.guests.retain(|(host, _), _| *host != id);
    }

    fn boot(&mut self, id: usize, rests: bool) -> Result<()> {
        self.cluster.lab.boot(id)?;
        self.cluster.start_corosync(id)?;
        self.start_device(id)?;
        if rests {
            self.await_rings()?;
        }
        self.start_daemon(id, false)
    }

    /// Waits for the messaging daemon, without which a QDevice exits, and a C daemon pauses for seconds.
    fn start_device(&mut self, id: usize) -> Result<()> {
        let host = self.cluster.lab.host(id);
        patiently(FORM_DEADLINE, "the messaging daemon", || {
            host.inside(|| Ok(Votequorum::connect(ANSWER_TIMEOUT)?.info(0).map(drop)?))
        })?;
        if self.layout == Layout::QDevice {
            self.devices.insert(id, device(host)?);
        }
        Ok(())
    }

    fn force(&mut self, id: usize) -> Result<()> {
        let force = || {
            let mut service = Votequorum::connect(ANSWER_TIMEOUT)?;
            // Votequorum refuses to expect fewer votes than are present.
            let present = service.info(0)?.context("no votes")?.total_votes;
            service.force_expected(present, ANSWER_TIMEOUT)?;
            service.info(0)?.context("no votes")
        };
        let own = patiently(FORM_DEADLINE, "quorum", || self.host(id).inside(force))?;
        if own.device_votes == 0 {
            // A QDevice whose vote is suspended exits.
            self.devices.remove(&id);
        }
        Ok(())
    }

    fn stop_waiting(&self, id: usize) -> Result<()> {
        let report = fs::read_to_string(self.host(id).path(STATE));
        // A legacy daemon reports no such key.
        if report.is_ok_and(|it| it.contains("\"waits_for\"")) {
            let command = format!("{} stop-waiting", lab::daemon::binary()?.display());
            self.host(id).sh_ok(&command)?;
        }
        Ok(())
    }

    /// The running nodes that reach each other.
    fn parts(&self) -> Vec<Vec<usize>> {
        let on = (1..=self.layout.nodes()).filter(|id| self.is_on(*id));
        let (alone, together): (Vec<_>, _) = on.partition(|id| self.cut.contains(id));
        let parts = alone.into_iter().map(|id| vec![id]).chain([together]);
        parts.filter(|part| !part.is_empty()).collect()
    }

    /// Waits until each part is a ring; returns the parts, and whether they have quorum.
    fn await_rings(&self) -> Result<Vec<(Vec<usize>, bool)>> {
        let ring = |part: Vec<usize>| {
            let hosts: Vec<_> = part.iter().map(|id| self.host(*id)).collect();
            let has_vote = |id| self.devices.contains_key(&id) && !self.cut.contains(&id);
            let check = || rest::ring(&hosts, has_vote);
            let is_quorate = patiently(FORM_DEADLINE, "the expected rings", check)?;
            Ok((part, is_quorate))
        };
        self.parts().into_iter().map(ring).collect()
    }

    fn await_rest(&self) -> Result<()> {
        for (part, is_quorate) in self.await_rings()? {
            let daemons = || part.iter().filter_map(|id| self.daemons.get_key_value(id));
            // A synchronization may wait for that daemon.
            if daemons().any(|(_, daemon)| matches!(daemon, Daemon::Stalled { .. })) {
                continue;
            }
            let member = |(id, daemon): (&usize, &Daemon)| {
                let Daemon::Member { log_start } = daemon else {
                    return None;
                };
                let host = self.host(*id);
                Some((host, host.log("pmxcfs").get(*log_start..)?.to_owned()))
            };
            let check = || rest::daemons(&Vec::from_iter(daemons().filter_map(member)), is_quorate);
            if daemons().any(|(id, _)| self.is_peer(*id)) {
                // A log does not always show that the C daemon is in sync, so only the script judges it.
                drop(patiently(PEER_DEADLINE, "rest", check));
            } else {
                let result = patiently(REST_DEADLINE, "rest", check);
                self.check_running().and(result)?;
            }
        }
        self.check_running()
    }

    fn check_running(&self) -> Result<()> {
        let daemons = self.cluster.pmxcfs.iter().flatten().map(Pmxcfs::program);
        let rings = self
            .cluster
            .corosync
            .iter()
            .flatten()
            .map(Corosync::program);
        let others = self.devices.values().chain(self.guests.values());
        daemons
            .chain(rings)
            .chain(others)
            .try_for_each(Program::check_running)
    }

    /// The mount of a node that answers.
    fn root(&self, id: usize) -> Result<PathBuf> {
        let daemon = self.daemons.get(&id);
        let answers = matches!(daemon, Some(Daemon::Member { .. } | Daemon::Local));
        ensure!(answers, "pmxcfs is not running");
        Ok(self.mounts.of(id))
    }

    fn host(&self, id: usize) -> &Host {
        self.cluster.lab.host(id)
    }

    fn is_on(&self, id: usize) -> bool {
        self.host(id).pid().is_ok()
    }
}
