//! Brings the services of Proxmox VE along with a change of their node.
//!
//! | service | keeps from its start | is |
//! |---|---|---|
//! | `pvedaemon`, `pveproxy`, `spiceproxy` | name, certificate, keys of logins | reloaded |
//! | `pvestatd`, `pvescheduler` | name | reloaded |
//! | `pve-notify-worker` | perhaps the name, and the settings for notifications | reloaded or restarted |
//! | `pve-firewall` | name, network | [held](Firewall), and reloaded |
//! | `pve-ha-lrm`, `pve-ha-crm` | name, locks, the watchdog | [stopped first](super::ha::Services) |
//!
//! A reload executes a daemon again, and leaves its tasks and the guests running.

use std::fs;
use std::iter::once;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use pmxcfs_core::layout::node::CERTIFICATE;

use super::step::Node;
use crate::error::{CommandError, CommandResult};
use crate::host::keys::cert;
use crate::host::lock::NodeLock;
use crate::host::network::API_PORT;
use crate::host::system::{poll_for, reload_api};
use crate::host::terminal::output::waiting;
use crate::host::{Host, services, wait};

/// The daemons to reload, besides those of the API. Any other is left alone, as its restart may stop guests.
const DAEMONS: [&str; 5] = [
    "pve-firewall.service",
    "pve-notify-worker.service",
    "pvestatd.service",
    "pvescheduler.service",
    "spiceproxy.service",
];
/// The PID files in `/run` of the daemons that a SIGHUP reloads.
const PID_FILES: [&str; 6] = [
    "pvedaemon",
    "pveproxy/pveproxy",
    "pve-firewall",
    "pvestatd",
    "pvescheduler",
    "pveproxy/spiceproxy",
];
/// How long they may take to load on a busy node.
const LOADING: Duration = Duration::from_secs(120);
/// The old workers of `pveproxy` accept connections for 5 s after the new ones have started.
const OLD_WORKERS: Duration = Duration::from_secs(6);
/// Services that keep only the name, and cannot reload.
const NAMED: [&str; 3] = [
    "proxmox-firewall.service",
    "pvecm-rs-catch-up.service",
    "pvecm-rs-page.service",
];
/// `pve-firewall` notices a reload once it has stopped waiting for its lock, after 10 s.
const FIREWALL_RELOAD: Duration = Duration::from_secs(30);

/// Reloads the services that keep the node's name, address or keys; reports what fails.
pub(super) fn reload(node: Node<'_>) {
    reload_with_api(node, &DAEMONS);
}

/// Reloads the API and `units`, and waits for `pveproxy`: other nodes cannot reach this one while that shows
/// another certificate than the file has.
fn reload_with_api(node: Node<'_>, units: &[&str]) {
    await_earlier_reloads(node);
    let is_outdated = proxy_is_current(node) == Some(false);
    warn(node, reload_api(node.machine));
    reload_these(node, units);
    if is_outdated {
        await_proxy(node);
    }
}

/// Whether `pveproxy` shows the node's certificate; nothing if it does not respond.
fn proxy_is_current(Node { host, machine }: Node<'_>) -> Option<bool> {
    if !host.has_proxmox_ve() {
        return None;
    }
    // It may listen on one address only.
    let network = machine.network();
    let mut addresses = once(Ipv4Addr::LOCALHOST.into()).chain(network.own_address(host));
    let shown = addresses.find_map(|it| network.certificate_at(SocketAddr::new(it, API_PORT)))?;
    Some(cert::fingerprints(host, host.name.as_str()).contains(&shown))
}

/// The change is complete by now, so a `pveproxy` that does not follow is no error.
fn await_proxy(node: Node<'_>) {
    let _waiting = waiting("pveproxy to serve the new certificate");
    let mut since = None;
    let is_steady = || {
        let is_current = proxy_is_current(node) == Some(true);
        since = is_current.then(|| since.unwrap_or_else(wait::now));
        (since?.elapsed() >= node.machine.time_limit(OLD_WORKERS)).then_some(())
    };
    if poll_for(node.machine, LOADING, is_steady) != Ok(Some(())) {
        node.machine.report(
            "warning: pveproxy does not serve the new certificate yet, so other nodes get error \
             596 for this one; if that lasts, run 'systemctl restart pveproxy'",
        );
    }
}

/// A reload is a SIGHUP, which kills a daemon that is still loading after the last one.
fn await_earlier_reloads(node: Node<'_>) {
    let paths = &node.host.paths;
    let is_loading = |daemon: &&str| {
        let pid = fs::read_to_string(paths.at(format!("run/{daemon}.pid"))).ok()?;
        let status = fs::read_to_string(paths.at(format!("proc/{}/status", pid.trim()))).ok()?;
        let caught = status
            .lines()
            .find_map(|line| line.strip_prefix("SigCgt:"))?;
        let catches_sighup = u64::from_str_radix(caught.trim(), 16).ok()? & 1 == 1;
        let unit = daemon.trim_start_matches("pveproxy/");
        Some(!catches_sighup || services::is_in(unit, &["reloading"]))
    };
    let _waiting = waiting("the services of Proxmox VE to finish an earlier reload");
    let are_ready = || (!PID_FILES.iter().filter_map(is_loading).any(|it| it)).then_some(());
    wait::until(node.machine.time_limit(LOADING), are_ready);
}

fn reload_these(node: Node<'_>, units: &[&str]) {
    if node.host.has_proxmox_ve() {
        let control = |verb: &str, units: &[&str]| node.machine.services().control(verb, units);
        warn(node, services::reload(units, &control));
    }
}

fn warn(node: Node<'_>, failures: Vec<CommandError>) {
    for failure in failures {
        node.machine.report(&format!("warning: {failure}"));
    }
}

/// Runs `work`, and reloads the API if the node has another certificate afterwards.
pub(crate) fn following_certificate<T>(node: Node<'_>, work: impl FnOnce() -> T) -> T {
    let host = node.host;
    if !host.has_proxmox_ve() {
        return work();
    }
    let path = host.paths.node(host.name.as_str(), CERTIFICATE);
    let before = fs::read(&path).ok();
    let done = work();
    if fs::read(&path).ok() != before {
        reload_with_api(node, &[]);
    }
    done
}

/// Keeps the rules of `pve-firewall` as they are, by holding the lock of its updates. It may remove all
/// rules while `/etc/pve` is not mounted, and those of guests that are under another name of the node.
#[derive(Debug)]
pub(super) struct Firewall {
    _lock: Option<NodeLock>,
}

impl Firewall {
    pub(super) fn hold(host: &Host) -> CommandResult<Self> {
        let path = host.paths.at("run/lock/pvefw.lck");
        let lock = path.exists().then(|| NodeLock::take(&path));
        lock.transpose().map(|lock| Self { _lock: lock })
    }

    /// Has all services take the node's new name. The rules are held until the firewall's daemon has it.
    pub(super) fn release_renamed(self, node: Node<'_>) {
        let old = firewall_image(node.host);
        reload(node);
        reload_these(node, &NAMED);
        if old.is_none() {
            return;
        }
        let _waiting = waiting("pve-firewall to reload");
        let is_new = || (firewall_image(node.host) != old).then_some(());
        wait::until(node.machine.time_limit(FIREWALL_RELOAD), is_new);
    }
}

/// Where the kernel has loaded the firewall's daemon. A reload changes that, but not its PID.
fn firewall_image(host: &Host) -> Option<Vec<u8>> {
    let pid = fs::read_to_string(host.paths.at("run/pve-firewall.pid")).ok()?;
    fs::read(host.paths.at(format!("proc/{}/auxv", pid.trim()))).ok()
}
