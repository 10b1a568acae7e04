//! The change of Corosync's key in a running ring.
//!
//! While the nodes have different key files, a reload or a restart can split the ring. So each node first stores the
//! new key next to its file, which has no effect. Then one task installs it everywhere and reloads.
//!
//! Invariant: a node installs the new key only after all have stored it, and keeps both keys until all have installed it.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use corosync_os::text::hex;
use openssl::sha::sha256;
use zeroize::Zeroizing;

use super::nodes::{KeyState, Nodes, Task};
use crate::change::apply_conf;
use crate::change::keygen::{self, KEY_SIZE};
use crate::change::step::Node;
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::listed;
use crate::error::{CommandError, CommandResult};
use crate::host::corosync::ring;
use crate::host::files::{self, KEY};
use crate::host::keys::rotation;
use crate::host::{Host, clusterconf, pve, wait};

/// The file that Corosync reads, and the two that exist during a change.
const IN_USE: &str = "authkey";
const NEXT: &str = "authkey.next";
const PREVIOUS: &str = "authkey.previous";
/// Both daemons count their announcements here: one when they have loaded a new key, one when they send with it.
const KEY_STEPS: &str = "runtime.services.cfg.4.tx";
/// After how many visits of the token a node asks for a message that it lacks.
const MISSES: &str = "miss_count_const";
const AT_ONCE: &str = "1";
/// How long the nodes may take to switch before they are asked to reload again.
const SWITCH: Duration = Duration::from_secs(10);
/// How long a ring that has split may take to form again.
const RECOVERY: Duration = Duration::from_secs(60);

/// Refuses a configuration with a key that is not the usual file.
pub(super) fn need_usual_file(conf: &ClusterConf) -> CommandResult {
    let file = conf.setting("totem", "keyfile");
    if conf.setting("totem", "key").is_none() && file.is_none_or(|it| it == "/etc/corosync/authkey")
    {
        return Ok(());
    }
    Err(CommandError::refused(
        "cannot replace a key that corosync.conf names: store it as /etc/corosync/authkey on all nodes, then \
         remove 'key' and 'keyfile' from corosync.conf",
    ))
}

/// Whether the ring uses this part of the cryptography: `crypto_cipher` or `crypto_hash`.
pub(super) fn uses(conf: &ClusterConf, part: &str) -> bool {
    let by_default = conf.setting("totem", "secauth") == Some("on");
    conf.setting("totem", part)
        .map_or(by_default, |it| it != "none")
}

pub(super) fn need_one_key(all: &[KeyState]) -> CommandResult {
    let Some(first) = all.first() else {
        return Ok(());
    };
    let others = all.iter().filter(|it| it.key != first.key);
    let others = listed(others.map(|it| &it.name));
    if others.is_empty() {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "cannot replace the keys: /etc/corosync/authkey on {} differs from that on {others}; copy the one that \
         Corosync uses to all nodes",
        first.name
    )))
}

/// The digest of the new key, if a node has installed it and the change was not completed.
pub(super) fn half_installed(all: &[KeyState]) -> Option<String> {
    let mut installed = all.iter().filter(|it| it.next_key == it.key);
    installed.find_map(|it| it.next_key.clone())
}

/// In the command: gives all nodes a new key.
pub(super) fn replace(nodes: &Nodes<'_>) -> CommandResult {
    let key = Zeroizing::new(keygen::new_key()?);
    nodes.on_all(Task::Stage, &Zeroizing::new(BASE64.encode(*key)))?;
    switch_to(nodes, &digest(&*key))
}

/// In the command: has the ring use a key that all nodes have stored.
pub(super) fn switch_to(nodes: &Nodes<'_>, key: &str) -> CommandResult {
    nodes.on(nodes.host.name.as_str(), Task::Switch, key)?;
    nodes.on_all(Task::Discard, "").map(drop)
}

fn digest(key: &[u8]) -> String {
    hex(&sha256(key))
}

fn path(host: &Host, name: &str) -> PathBuf {
    host.paths.corosync(name)
}

fn read(host: &Host, name: &str) -> CommandResult<Option<Zeroizing<Vec<u8>>>> {
    Ok(files::read(&path(host, name))?.map(Zeroizing::new))
}

/// The state of this node's key files.
pub(super) fn stored(host: &Host) -> CommandResult<KeyState> {
    Ok(KeyState {
        name: host.name.to_string(),
        key: read(host, IN_USE)?.map(|it| digest(&it)),
        next_key: read(host, NEXT)?.map(|it| digest(&it)),
        ..KeyState::default()
    })
}

/// Nothing if Corosync does not run, or cannot change its key.
pub(super) fn key_steps() -> Option<u64> {
    ring::number(KEY_STEPS).ok().flatten()
}

pub(super) fn stage(host: &Host, text: &str) -> CommandResult {
    let key = BASE64.decode(text).ok().map(Zeroizing::new);
    let key = key.filter(|key| key.len() == KEY_SIZE);
    let key = key.ok_or_else(|| CommandError::refused("the input is not a key of Corosync"))?;
    if let Some(previous) = read(host, IN_USE)? {
        files::replace(&path(host, PREVIOUS), &previous, KEY)?;
    }
    files::replace(&path(host, NEXT), &key, KEY)
}

pub(super) fn install(host: &Host, wanted: &str) -> CommandResult {
    for name in [IN_USE, NEXT, PREVIOUS] {
        match read(host, name)?.filter(|key| digest(key) == wanted) {
            Some(_) if name == IN_USE => return Ok(()),
            Some(key) => return files::replace(&path(host, IN_USE), &key, KEY),
            None => {}
        }
    }
    Err(CommandError::failed(
        "it lacks the key of the other nodes: copy /etc/corosync/authkey.next from one of them",
    ))
}

pub(super) fn discard(host: &Host) -> CommandResult {
    files::remove(&path(host, PREVIOUS))?;
    files::remove(&path(host, NEXT))
}

/// Has all nodes install and load the key with this digest.
pub(super) fn switch(node: Node<'_>, key: &str) -> CommandResult {
    let host = node.host;
    let conf = clusterconf::read(host)?;
    let nodes = Nodes::new(host, &conf);
    let before = nodes.inspect()?;
    if before.iter().any(|it| it.key.as_deref() == Some(key)) {
        // There may be no quorum, and it is unknown which nodes have loaded the key.
        nodes.on_all(Task::Install, key)?;
        return load(&nodes, |now, is_late| {
            is_late || now.key_steps.is_some_and(|it| it.is_multiple_of(2))
        });
    }
    if let Some(node) = before.iter().find(|it| !it.sees_all) {
        return Err(CommandError::failed(format!(
            "not all nodes are online for '{}': see 'pvecm status' there",
            node.name
        )));
    }
    // Each change of the configuration causes a reload.
    let _lock = clusterconf::lock(host)?;
    clusterconf::unchanged(host, &conf)?;
    let is_keyed = uses(&conf, "crypto_cipher") || uses(&conf, "crypto_hash");
    let work = || {
        install_everywhere(&nodes, &before, key)?;
        load(&nodes, |now, _| !is_keyed || has_switched(&before, now))
    };
    match is_keyed && before.iter().any(|it| !it.is_lite) {
        true => with_early_retransmission(node, &conf, work),
        false => work(),
    }
}

fn has_switched(before: &[KeyState], now: &KeyState) -> bool {
    let before = before.iter().find(|it| it.name == now.name);
    let steps = before.and_then(|it| it.key_steps).zip(now.key_steps);
    steps.is_some_and(|(before, now)| now >= before + 2)
}

/// If a node fails, the others return to the previous key, which the ring still uses.
fn install_everywhere(nodes: &Nodes<'_>, before: &[KeyState], key: &str) -> CommandResult {
    let Err(failure) = nodes.on_all(Task::Install, key) else {
        return Ok(());
    };
    let previous = before.iter().find_map(|it| it.key.as_deref());
    match previous.map(|key| nodes.on_all(Task::Install, key)) {
        Some(Ok(_)) => Err(failure),
        _ => Err(CommandError::failed(format!(
            "{failure}\nthe nodes may have different key files, so neither restart Corosync nor change \
             corosync.conf before you run the command again"
        ))),
    }
}

/// Reloads, and waits until all nodes are in one ring and `is_done`. That also learns whether the first wait is over.
fn load(nodes: &Nodes<'_>, is_done: impl Fn(&KeyState, bool) -> bool) -> CommandResult {
    let wait = |timeout, is_late| {
        let pending = || -> CommandResult<Vec<String>> {
            let all = nodes.inspect()?.into_iter();
            let pending = all.filter(|it| !it.sees_all || !is_done(it, is_late));
            Ok(pending.map(|it| it.name).collect())
        };
        let none = || pending().ok().filter(Vec::is_empty);
        wait::until(timeout, none).map_or_else(pending, Ok)
    };
    // If this fails, the nodes do not switch, and are asked below.
    drop(ring::reload());
    // A node that has missed the reload cannot decrypt its retransmission.
    for name in wait(SWITCH, false)? {
        nodes.on(&name, Task::Reload, "")?;
    }
    let pending = wait(RECOVERY, true)?;
    if pending.is_empty() {
        return Ok(());
    }
    Err(CommandError::failed(format!(
        "these nodes are not in one ring with the new key: {}; see 'journalctl -u corosync -u corosync-lite' there",
        listed(pending)
    )))
}

/// Runs `work` while the nodes ask for a missing message at once.
///
/// A node that is slow to load the new key drops what a faster Corosync encrypts with it. By default, it asks for that
/// five visits of the token later. By then the other has discarded the old key, and the ring breaks. A reload resets
/// settings that are not in the file, so this one must be written there.
fn with_early_retransmission(
    node: Node<'_>,
    conf: &ClusterConf,
    work: impl FnOnce() -> CommandResult,
) -> CommandResult {
    let (host, own) = (node.host, conf.setting("totem", MISSES));
    if own != Some(AT_ONCE) {
        let line = format!("{MISSES}: {}", own.unwrap_or_default());
        pve::when_writable(SWITCH, || rotation::set_saved(&host.paths, Some(&line)))?;
    }
    let done = set_misses(node, Some(AT_ONCE)).and_then(|()| work());
    // The reload that this causes would split a ring whose nodes have different key files.
    let has_one_key = || need_one_key(&Nodes::new(host, conf).inspect()?);
    if done.is_err() && has_one_key().is_err() {
        return done;
    }
    done.and(put_back(node))
}

/// Undoes the setting of [`with_early_retransmission`], whichever run has made it. The configuration must be locked.
pub(super) fn put_back(node: Node<'_>) -> CommandResult {
    let paths = &node.host.paths;
    let saved = rotation::saved(paths)?;
    let Some((_, own)) = saved.as_ref().and_then(|line| line.split_once(": ")) else {
        return Ok(());
    };
    if clusterconf::read(node.host)?.setting("totem", MISSES) == Some(AT_ONCE) {
        set_misses(node, Some(own).filter(|it| !it.is_empty()))?;
    }
    pve::when_writable(SWITCH, || rotation::set_saved(paths, None))
}

fn set_misses(Node { host, machine }: Node<'_>, value: Option<&str>) -> CommandResult {
    let mut new = clusterconf::read(host)?;
    let old = new.clone();
    new.set_totem(MISSES, value);
    pve::when_writable(SWITCH, || clusterconf::replace(host, &old, &new))?;
    apply_conf::await_version_on(machine, &new, &new.nodes())
}
