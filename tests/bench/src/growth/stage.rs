//! A running cluster of three members with a spare host, and the states that rows need them in.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::seed::{self, Size};
use super::shell::Shell;
use crate::history::await_idle;
use lab::Host;
use lab::cluster::{SYNC_DEADLINE, online};
use lab::corosync::{Messaging, Settings, program_of};
use lab::services::PveLab;
use lab::threads::in_parallel;
use lab::wait::eventually_ok;

const MEMBERS: [usize; 3] = [1, 2, 3];
/// The host that joins and leaves.
pub(super) const SPARE: usize = 4;
pub(super) const FILE_SYSTEM: &str = "pve-cluster";
pub(super) const SERVER: &str = "pvecm-serve";
/// So many conflicts are made at once, since a node takes seconds to leave and return.
const CONFLICTS: usize = 12;

const LITE_UNIT: &str = include_str!("../../../../systemd/corosync-lite.service");
const KEYS_UNIT: &str = include_str!("../../../../systemd/pvecm-ssh-keys.service");
const WATCH_UNIT: &str = include_str!("../../../../systemd/pmxcfs-watch@.service");

pub(super) struct Stage {
    nodes: PveLab,
    pub(super) shell: Shell,
    names: AtomicU32,
}

impl Stage {
    /// `limit` is the time limit of each script.
    pub(super) fn start(size: Size, limit: Duration) -> Result<Self> {
        let mut settings = Settings::new(MEMBERS.len());
        settings.use_timers_of_a_new_cluster();
        settings.links = 1;
        let nodes = hosts(&settings.messaging)?;
        let stage = Self {
            shell: Shell::new(nodes.lab.dir().join("shared"), limit)?,
            nodes,
            names: AtomicU32::new(0),
        };
        let (lab, members) = (&stage.nodes.lab, stage.members());
        let history_limit = size.history_limit();
        for host in lab.hosts() {
            stage.shell.run(host, &format!("set_up {history_limit}"))?;
        }
        members.iter().try_for_each(|it| settings.install(it))?;
        let standalone = stage.shell.shared().join("standalone.db");
        seed::tree(lab, members, size, &standalone)?;
        stage.on_members("systemctl start corosync pve-cluster")?;
        stage.nodes.await_online(&MEMBERS)?;
        stage.run(1, "short_ca_key; mkdir /etc/pve/work")?;
        for id in MEMBERS {
            stage.run(id, "pvecm updatecerts")?;
        }
        stage.on_members("systemctl stop pve-cluster")?;
        seed::history(members, size)?;
        stage.recover()?;
        stage.at_rest()?;
        Ok(stage)
    }

    pub(super) fn host(&self, id: usize) -> &Host {
        self.nodes.host(id)
    }

    pub(super) fn members(&self) -> &[Host] {
        &self.nodes.lab.hosts()[..MEMBERS.len()]
    }

    pub(super) fn new_name(&self) -> String {
        format!("new{}", self.names.fetch_add(1, Ordering::Relaxed))
    }

    /// The process of a service, as this machine numbers it.
    pub(super) fn pid(&self, id: usize, service: &str) -> Result<u32> {
        let host = self.host(id);
        let on_host = fs::read_to_string(host.path(format!("/run/lab/{service}.pid")))?;
        // The host's first process adopts each service when `systemctl` exits.
        let (parent, number) = (
            format!("PPid:\t{}", host.pid()?),
            format!("\t{}", on_host.trim()),
        );
        let is_service = |pid: &u32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let is_number = |line: &str| line.starts_with("NSpid:") && line.ends_with(&number);
            status.lines().any(|line| line == parent) && status.lines().any(is_number)
        };
        let names = fs::read_dir("/proc")?.flatten().map(|it| it.file_name());
        let mut pids = names.filter_map(|name| name.to_str()?.parse().ok());
        let pid = pids.find(is_service);
        pid.with_context(|| format!("{service} is not running on {}", host.name()))
    }

    fn run(&self, id: usize, script: &str) -> Result<()> {
        self.shell.run(self.host(id), script)
    }

    fn on_each(&self, ids: &[usize], script: &str) -> Result<()> {
        let results = in_parallel(ids, |id| self.run(*id, script));
        results.into_iter().collect()
    }

    fn on_members(&self, script: &str) -> Result<()> {
        self.on_each(&MEMBERS, script)
    }

    fn plug_others(&self, is_plugged: bool) -> Result<()> {
        let mut others = MEMBERS[1..].iter();
        others.try_for_each(|id| self.nodes.lab.set_cable(*id, 0, is_plugged))
    }

    /// Starts what a row has stopped on the members, and waits until they work together.
    pub(super) fn recover(&self) -> Result<()> {
        self.plug_others(true)?;
        self.on_members("systemctl start corosync pve-cluster pvecm-serve")?;
        for host in self.members() {
            eventually_ok(SYNC_DEADLINE, "all members", || {
                let online = online(host)?;
                let is_online = |member: &Host| online.contains(&member.name());
                ensure!(self.members().iter().all(is_online), "online: {online:?}");
                Ok(())
            })?;
            self.nodes.await_writable(host.id(), true)?;
        }
        Ok(())
    }

    fn lists_spare(&self) -> Result<bool> {
        let conf = fs::read_to_string(self.nodes.path(1, "corosync.conf"))?;
        Ok(conf.contains(&format!("name: {}\n", self.host(SPARE).name())))
    }

    fn await_spare(&self) -> Result<()> {
        self.nodes.await_online(&[&MEMBERS[..], &[SPARE]].concat())
    }

    /// The cluster has only its three members.
    pub(super) fn without_spare(&self) -> Result<()> {
        if self.lists_spare()? {
            self.with_spare_off()?;
            self.run(1, "pvecm delnode n4 --purge")?;
        }
        Ok(())
    }

    /// The three members have nothing left to do for their histories.
    pub(super) fn at_rest(&self) -> Result<()> {
        self.without_spare()?;
        // A question has a node compare its log with those of the others.
        self.on_members("pmxcfs history")?;
        let daemons = MEMBERS.iter().map(|id| self.pid(*id, FILE_SYSTEM));
        await_idle(&daemons.collect::<Result<Vec<_>>>()?)
    }

    /// The spare host is newly installed, and `$SHARED` has what it needs to join.
    pub(super) fn with_new_spare(&self) -> Result<()> {
        self.without_spare()?;
        self.run(SPARE, "reinstall")?;
        self.run(1, "invite")
    }

    /// The spare host is standalone, but has as many files as the cluster.
    pub(super) fn with_filled_spare(&self) -> Result<()> {
        self.without_spare()?;
        self.run(SPARE, "reinstall \"$SHARED/standalone.db\"")
    }

    /// The spare host is a fourth member.
    pub(super) fn with_spare(&self) -> Result<()> {
        let spare = self.host(SPARE).name();
        if !self.lists_spare()? || !online(self.host(1))?.contains(&spare) {
            self.with_new_spare()?;
            self.run(SPARE, "pvecm add --token-file \"$SHARED/token\"")?;
        }
        self.await_spare()?;
        self.run(1, "invite")
    }

    /// The cluster lists the spare host, which is off.
    pub(super) fn with_spare_off(&self) -> Result<()> {
        if !self.lists_spare()? {
            self.with_spare()?;
        }
        self.run(SPARE, "stop_services")?;
        self.nodes.await_online(&MEMBERS)
    }

    /// The cluster lists the spare host, which has been installed anew.
    pub(super) fn with_lost_spare(&self) -> Result<()> {
        self.with_spare_off()?;
        self.run(SPARE, "reinstall")?;
        self.run(1, "invite")
    }

    /// The spare host offers its vote, and root of the first node can log in to it.
    pub(super) fn with_vote_server(&self) -> Result<()> {
        self.without_spare()?;
        self.run(1, "cp /root/.ssh/id_rsa.pub \"$SHARED\"")?;
        self.run(SPARE, "serve_votes")?;
        self.on_members("systemctl start ssh")?;
        self.run(1, "ssh-keyscan n4 $(address n4) >>/root/.ssh/known_hosts")
    }

    /// There is an open conflict in `/etc/pve/work`, whose sides can be merged.
    pub(super) fn with_conflict(&self) -> Result<()> {
        self.without_spare()?;
        if !lab::conflicts::open(self.host(1))?.is_empty() {
            return Ok(());
        }
        let files = format!("/etc/pve/work/{}-{{1..{CONFLICTS}}}", self.new_name());
        self.run(3, &format!("seq 9 | tee {files}; pmxcfs history"))?;
        self.run(3, "systemctl stop pve-cluster corosync; pmxcfs -l")?;
        self.run(3, &format!("seq 0 9 | tee {files}"))?;
        self.nodes.await_online(&[1, 2])?;
        self.run(1, &format!("seq 10 | tee {files}"))?;
        self.run(3, "kill $(cat /run/pve-cluster.pid)")?;
        self.recover()?;
        eventually_ok(SYNC_DEADLINE, "the conflicts", || {
            let open = lab::conflicts::open(self.host(1))?;
            ensure!(open.len() == CONFLICTS, "open: {open:?}");
            Ok(())
        })
    }

    /// The first node has no quorum.
    pub(super) fn alone(&self) -> Result<()> {
        self.without_spare()?;
        self.on_each(&MEMBERS[1..], "systemctl stop pve-cluster corosync")?;
        self.nodes.await_writable(1, false)
    }

    /// The first node has no quorum, and has noticed that the other hosts do not answer.
    pub(super) fn cut_off(&self) -> Result<()> {
        self.alone()?;
        self.plug_others(false)?;
        eventually_ok(SYNC_DEADLINE, "links that are down", || {
            self.run(1, "pvecm quorum --force-local --dry-run")
        })
    }

    /// The cluster has stopped, and all members but the first have come back in the second network.
    pub(super) fn renumbered_but_one(&self) -> Result<()> {
        self.without_spare()?;
        self.on_members("systemctl stop corosync pvecm-serve")?;
        self.on_each(&MEMBERS[1..], "pvecm renumber $TO_SECOND_NETWORK")
    }
}

/// Starts the hosts, with the messaging daemons that `COROSYNC_BIN` names and the units of the share `web`.
fn hosts(messaging: &str) -> Result<PveLab> {
    let programs = (1..=SPARE).map(|id| program_of(messaging, id));
    let programs = programs.collect::<Result<Vec<_>>>()?;
    let kinds = Vec::from_iter(programs.iter().map(|it| match it.ends_with("corosync") {
        true => Messaging::Corosync,
        false => Messaging::Lite,
    }));
    let nodes = PveLab::new(&kinds)?;
    for (id, (program, kind)) in (1..).zip(programs.iter().zip(kinds)) {
        if kind == Messaging::Lite {
            let program = program.canonicalize()?;
            let unit = LITE_UNIT.replace("/usr/bin/corosync-lite", &program.to_string_lossy());
            nodes.install_unit(id, "corosync", &unit)?;
        }
        nodes.install_unit(id, "pvecm-ssh-keys", KEYS_UNIT)?;
        // Test hosts know no templates.
        let watch = WATCH_UNIT.replace("-- %i", "--stay-up 0 %i");
        nodes.install_unit(id, "pmxcfs-watch@web", &watch.replace("%i", "web"))?;
        for hook in ["pmxcfs-check@web", "pmxcfs-probe@web"] {
            nodes.install_unit(id, hook, "Type=oneshot\nExecStart=/bin/true\n")?;
        }
        for name in ["corosync-qdevice", "corosync-qnetd"] {
            let path = format!("/lib/systemd/system/{name}.service");
            // Only the rows of the QDevice fail without these packages.
            if let Ok(unit) = fs::read_to_string(path) {
                nodes.install_unit(id, name, &unit)?;
            }
        }
    }
    Ok(nodes)
}
