//! The one interface to the node for changes: services, network, the running Corosync, and
//! interruption. Files are accessed directly.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Seek as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Child;
use std::time::Duration;

use ipnet::IpNet;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::command::{is_installed, program, program_line};
use super::corosync::ring;
use super::corosync::state::{self, Member, flags};
use super::keys::ssh;
use super::keys::updatecerts::{self, UpdateOptions};
use super::network::reach::{self, Reach};
use super::network::{local_addresses, local_networks, packets, resolve};
use super::pve::{self, State};
use super::services::{self, MESSAGING};
use super::stop::{Signals, interrupted};
use super::terminal::output::progress;
use super::undo::transaction::Transaction;
use super::{Host, wait};
use crate::cluster::conf::{ClusterConf, NodeEntry};
use crate::cluster::quorum;
use crate::error::{CommandError, CommandResult};

/// How long a cluster of one node may take to become writable.
const WRITABLE: Duration = Duration::from_secs(60);
/// How long the cluster file system may take to mount or unmount.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The node that a change works on, except for its files: services, network, Corosync, and the user
/// who may interrupt the change. The tests have nodes of their own.
pub trait Machine {
    /// Reports progress.
    fn progress(&self, line: &str) {
        // The change continues even if the output is closed.
        progress(line);
    }

    /// Whether the command was interrupted.
    fn interrupted(&self) -> bool;

    /// Called between two changes; ends an interrupted command here.
    ///
    /// # Errors
    /// If the command was interrupted.
    fn check_interrupt(&self) -> CommandResult {
        if self.interrupted() {
            Err(interrupted())
        } else {
            Ok(())
        }
    }

    /// How long to wait for something that usually takes no longer than `usual`.
    fn timeout(&self, usual: Duration) -> Duration {
        usual
    }

    /// Whether a program is installed on this node.
    fn has_program(&self, name: &str) -> bool {
        is_installed(name)
    }

    /// The command line prefix that runs a shell script, its last word, as root on a node.
    ///
    /// # Errors
    /// If the address of the node is unknown.
    fn shell_on(&self, host: &Host, node: &str) -> CommandResult<Vec<String>> {
        if node == host.name.as_str() {
            return Ok(["bash", "-c"].map(str::to_owned).into());
        }
        let address = pve::members(&host.paths)?.address(node);
        let address = address.ok_or_else(|| {
            CommandError::refused(format!(
                "the address of node '{node}' is unknown: see 'systemctl status pve-cluster' there"
            ))
        })?;
        Ok(ssh::command_line(host, node, address))
    }

    /// Runs a verb of `systemctl` on services.
    ///
    /// # Errors
    /// Any error of the service manager.
    fn control(&self, verb: &str, units: &[&str]) -> CommandResult;

    /// Like [`control`](Self::control), during a rollback.
    ///
    /// # Errors
    /// Any error of the service manager.
    fn control_uninterrupted(&self, verb: &str, units: &[&str]) -> CommandResult;

    /// Creates what this node needs on its own disk before it joins a cluster.
    ///
    /// # Errors
    /// If something cannot be created.
    fn prepare(&self, host: &Host, transaction: &mut Transaction) -> CommandResult;

    /// Creates this node's files in the cluster file system.
    ///
    /// # Errors
    /// If something cannot be created.
    fn cluster_files(&self, host: &Host, options: UpdateOptions) -> CommandResult;

    /// Runs `work` while the cluster file system is in local mode, whatever configuration it
    /// contains.
    ///
    /// # Errors
    /// If local mode cannot be started, or `work` fails.
    fn in_local_mode(&self, host: &Host, work: &mut dyn FnMut() -> CommandResult) -> CommandResult;

    /// Whether Corosync is running.
    fn corosync_runs(&self) -> bool {
        ring::is_running()
    }

    /// Whether Corosync was started and has exited since.
    fn corosync_has_exited(&self) -> bool {
        services::has_ended(MESSAGING)
    }

    /// Whether a node is a member of this node's ring.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn is_joined(&self, id: u32) -> CommandResult<bool> {
        ring::is_joined(id)
    }

    /// Node ID of this node.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn own_id(&self) -> CommandResult<u32> {
        ring::own_id()
    }

    /// Active configuration version of this node's Corosync, if known.
    fn active_version(&self) -> Option<u64> {
        ring::number("totem.config_version").ok().flatten()
    }

    /// Active configuration version of each node in `ids`, where known.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn versions(&self, ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>> {
        ring::versions(ids)
    }

    /// Those of `links` on which a node is unreachable at its address.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn links_down(&self, id: u32, links: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>> {
        ring::links_down(id, links)
    }

    /// This node's address on each of `links` to another node, as far as known.
    ///
    /// # Errors
    /// If Corosync does not respond.
    fn own_addresses(
        &self,
        id: u32,
        links: &BTreeMap<u8, String>,
    ) -> CommandResult<BTreeMap<u8, IpAddr>> {
        ring::own_addresses(id, links)
    }

    /// Node IDs of the members that have the vote of the QDevice.
    fn with_device_vote(&self) -> Vec<u32> {
        let members = state::query()
            .map(|(state, _)| state.members)
            .unwrap_or_default();
        let votes = |member: &Member| {
            let info = member.info.as_ref();
            info.is_some_and(|info| info.flags & flags::DEVICE_CAST_VOTE != 0)
        };
        members
            .iter()
            .filter(|it| votes(it))
            .map(|it| it.id)
            .collect()
    }

    /// Removes a member from the ring.
    ///
    /// # Errors
    /// If Corosync does not do it.
    fn kill(&self, id: u32) -> CommandResult;

    /// Lowers the expected votes of the running ring to `new` if they are still `old`.
    ///
    /// # Errors
    /// Any error of Corosync.
    fn lower_expected(&self, _old: u64, _new: u64) -> CommandResult {
        Ok(())
    }

    /// Makes the running ring count the votes of a node before its configuration does.
    ///
    /// # Errors
    /// Any error of Corosync.
    fn give_votes(&self, id: u32, votes: u32) -> CommandResult;

    /// Starts a process that waits for an added node, independently of this command.
    ///
    /// # Errors
    /// If it cannot be started.
    fn grant_votes_later(&self, host: &Host, name: &str, votes: u32) -> CommandResult;

    /// Whether the cluster file system is writable as part of a quorate cluster.
    fn is_quorate(&self, host: &Host) -> bool {
        pve::state(&host.paths) == State::Writable
            && pve::members(&host.paths)
                .is_ok_and(|members| members.cluster.is_some_and(|it| it.quorate == 1))
    }

    /// Reasons for missing quorum.
    fn diagnosis(&self, host: &Host, conf: &ClusterConf) -> Vec<String> {
        let own = host.name.as_str();
        let mounted = pve::state(&host.paths) != State::Unmounted;
        let connected = ring::connected_links(conf, own);
        quorum::diagnosis(conf, own, self.corosync_runs(), mounted, &connected)
    }

    /// The address by which other nodes know this one.
    ///
    /// # Errors
    /// If there is none.
    fn own_address(&self, host: &Host) -> CommandResult<IpAddr> {
        host.address()
    }

    /// Addresses of the interfaces.
    ///
    /// # Errors
    /// Any error of the kernel.
    fn addresses(&self) -> CommandResult<Vec<IpAddr>> {
        local_addresses()
    }

    /// Networks of the interfaces, as far as known.
    fn networks(&self) -> Vec<IpNet> {
        local_networks().unwrap_or_default()
    }

    /// Addresses that a name resolves to.
    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        resolve(name).unwrap_or_default()
    }

    /// Whether a UDP port is free.
    fn is_free(&self, at: SocketAddr) -> bool {
        // Only a port that is in use counts here; other checks find a wrong address.
        !matches!(UdpSocket::bind(at), Err(error) if error.kind() == ErrorKind::AddrInUse)
    }

    /// Whether the second address of each pair is reachable from the first.
    fn reach(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Reach> {
        reach::all(pairs, &|| self.interrupted())
    }

    /// For each pair, the packet size that does not get from the first address to the second, if
    /// shorter packets do.
    fn too_large(&self, pairs: &[(IpAddr, IpAddr)]) -> Vec<Option<usize>> {
        packets::too_large(pairs)
    }
}

/// The node that the command runs on.
#[derive(Debug)]
pub struct ThisMachine {
    signals: Option<Signals>,
}

impl ThisMachine {
    /// For a command: signals interrupt it. Must be called before other threads start.
    ///
    /// # Errors
    /// Any error of the kernel.
    pub fn watched() -> CommandResult<Self> {
        Signals::block().map(|signals| Self {
            signals: Some(signals),
        })
    }

    /// For a server, which handles signals itself, and for dry runs.
    #[must_use]
    pub fn unwatched() -> Self {
        Self { signals: None }
    }

    /// The signals that interrupt it.
    #[must_use]
    pub fn signals(&self) -> Option<&Signals> {
        self.signals.as_ref()
    }
}

impl Machine for ThisMachine {
    fn interrupted(&self) -> bool {
        self.signals.as_ref().is_some_and(Signals::seen)
    }

    fn control(&self, verb: &str, units: &[&str]) -> CommandResult {
        services::control(verb, units)
    }

    fn control_uninterrupted(&self, verb: &str, units: &[&str]) -> CommandResult {
        services::control_uninterrupted(verb, units)
    }

    fn prepare(&self, host: &Host, transaction: &mut Transaction) -> CommandResult {
        transaction.make_directory(&host.paths.ssh(""))?;
        for path in ssh::local_files(host) {
            transaction.save(&path)?;
        }
        ssh::permit_root_login(host, transaction)?;
        updatecerts::prepare_local(host)
    }

    fn cluster_files(&self, host: &Host, options: UpdateOptions) -> CommandResult {
        updatecerts::cluster_files(host, options).map(drop)
    }

    fn in_local_mode(&self, host: &Host, work: &mut dyn FnMut() -> CommandResult) -> CommandResult {
        // It exits with this process, even if that is killed.
        let args = ["--pdeathsig", "TERM", "pmxcfs", "-l", "-f"];
        // What it says at its start is for admins whose node returns to the cluster.
        let (mut local, mut log) = program("setpriv", args).apart().spawn_quietly()?;
        let done = wait_for_writable(host, self).and_then(|()| work());
        let ended = end(&mut local);
        done.and(ended).inspect_err(|_| {
            let shown = log
                .rewind()
                .and_then(|()| io::copy(&mut log, &mut io::stderr()));
            // The error itself follows in any case.
            drop(shown);
        })
    }

    fn kill(&self, id: u32) -> CommandResult {
        ring::kill(id)
    }

    fn lower_expected(&self, old: u64, new: u64) -> CommandResult {
        let (state, _) = state::query().map_err(CommandError::failed)?;
        if u64::from(state.votes.expected) != old {
            return Ok(());
        }
        let new = u32::try_from(new).map_err(CommandError::failed)?;
        let set = state::set_expected(new).map_err(CommandError::failed)?;
        set.map_err(|code| {
            CommandError::failed(format!(
                "corosync still expects {old} votes ({code}): run 'pvecm expected {new}'"
            ))
        })
    }

    fn give_votes(&self, id: u32, votes: u32) -> CommandResult {
        ring::give_votes(id, votes)
    }

    fn grant_votes_later(&self, host: &Host, name: &str, votes: u32) -> CommandResult {
        let votes = votes.to_string();
        let mut words = services::scope_prefix(&host.paths, &format!("vote of node {name}"));
        // `/proc/self/exe` works even after an upgrade has replaced the file; the installed path
        // works even after this process has exited.
        let own = match words.is_empty() {
            true => "/proc/self/exe".to_owned(),
            false => installed(),
        };
        words.push(own);
        words.extend(["addnode", name, "--settle", &votes].map(str::to_owned));
        program_line(&words).detach()
    }
}

/// Path of this program, or of the version that has replaced it.
fn installed() -> String {
    let path = std::env::current_exe().unwrap_or_else(|_| "pvecm".into());
    let path = path.to_string_lossy();
    path.trim_end_matches(" (deleted)").to_owned()
}

fn end(local: &mut Child) -> CommandResult {
    let unable = |what: &str| CommandError::failed(format!("cannot stop 'pmxcfs -l': {what}"));
    let pid = i32::try_from(local.id()).map_err(|error| unable(&error.to_string()))?;
    // If it has exited already, `wait` reports that.
    kill(Pid::from_raw(pid), Signal::SIGTERM).ok();
    let ended = wait::until(TIMEOUT, || local.try_wait().ok().flatten());
    let Some(status) = ended else {
        // Nothing else may change its database while it runs.
        drop(local.kill());
        drop(local.wait());
        return Err(unable("it did not exit in time, and was killed"));
    };
    if status.success() {
        Ok(())
    } else {
        Err(CommandError::failed(format!(
            "'pmxcfs -l' failed: {status}: see its messages above"
        )))
    }
}

/// Polls until there is a result, `timeout` has passed, or the command is interrupted.
///
/// # Errors
/// If the command is interrupted.
pub fn poll_for<T>(
    machine: &dyn Machine,
    timeout: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> CommandResult<Option<T>> {
    let found = wait::until(machine.timeout(timeout), || match machine.interrupted() {
        true => Some(Err(interrupted())),
        false => look().map(Ok),
    });
    found.transpose()
}

/// Waits until the cluster file system is writable.
///
/// # Errors
/// If that takes too long, or the command is interrupted.
pub fn wait_for_writable(host: &Host, machine: &dyn Machine) -> CommandResult {
    let writable = || (pve::state(&host.paths) == State::Writable).then_some(());
    poll_for(machine, WRITABLE, writable)?.ok_or_else(|| {
        CommandError::failed(format!(
            "the cluster file system is still read-only after {} seconds: see 'journalctl -u \
             corosync -u pve-cluster'",
            WRITABLE.as_secs()
        ))
    })
}

/// Waits until this node's Corosync has applied this configuration version or a newer one.
///
/// # Errors
/// If that takes too long, or the command is interrupted.
pub fn await_version(machine: &dyn Machine, version: u64, timeout: Duration) -> CommandResult {
    let taken = || {
        let running = machine.active_version();
        running
            .is_some_and(|running| running >= version)
            .then_some(())
    };
    poll_for(machine, timeout, taken)?.ok_or_else(|| {
        CommandError::failed(format!(
            "corosync has not applied version {version} of the configuration within {} seconds: \
             see 'journalctl -u corosync -u corosync-lite'",
            timeout.as_secs()
        ))
    })
}

/// Configured nodes that are online.
///
/// # Errors
/// If Corosync does not respond.
pub fn online_nodes(machine: &dyn Machine, conf: &ClusterConf) -> CommandResult<Vec<NodeEntry>> {
    let mut there = Vec::new();
    for node in conf.nodes() {
        if node.id.map_or(Ok(false), |id| machine.is_joined(id))? {
            there.push(node);
        }
    }
    Ok(there)
}
