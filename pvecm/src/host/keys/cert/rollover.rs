//! Key rollover of the cluster CA, during which every certificate stays valid.
//!
//! | step | `pve-root-ca.pem` | signing key |
//! |---|---|---|
//! | announce | the old certificate, then the new one: both are trusted | the old key |
//! | switch | the new one, then the old one | the new key; each node gets a new certificate |
//! | finish | the new one | the new key |
//!
//! Anyone with a copy of the file must update it between the first two steps. The last step is
//! refused while a node still uses a certificate of the old key.
//!
//! The file of the next key also has its certificate, and that of the CA which it is to replace. Proxmox VE knows nothing
//! of that file. So if its renewal of the CA drops the announced certificate, that is put back; and if it replaces the
//! CA, the next key is never used, since whoever knew the old key may know that one too.
//!
//! Invariants: a key is written before its certificate. The file always contains the certificate of
//! the signing key, so an interrupted step can simply be run again.

use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use pmxcfs_core::layout;

use super::x509;
use super::{Circumstances, ca};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::{Host, Paths, clusterconf, pve};

/// Progress of a rollover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// No rollover: there is one CA.
    None,
    /// The new CA is trusted, but does not sign yet.
    Announced,
    /// The new CA signs, and the old one is still trusted.
    Switched,
}

struct State {
    key: PKey<Private>,
    next: Option<PKey<Private>>,
    /// The certificates that are stored with the next key. Release 0.1.7 has stored none.
    announced: Vec<X509>,
    /// The certificates in the file, in order.
    bundle: Vec<X509>,
}

impl State {
    fn read(host: &Host) -> CommandResult<Self> {
        let paths = &host.paths;
        let key = x509::key(&paths.pve(layout::CA_KEY))?.or_nothing()?;
        let bundle = x509::bundle(&ca::path(paths))?;
        let has_own = |key: &PKey<Private>| {
            let mut own = bundle.iter().filter(|it| x509::is_of(it, key));
            own.any(|it| ca::is_ours(it))
        };
        match key {
            Some(key) if has_own(&key) => Ok(Self {
                next: x509::key(&next(paths))?.or_nothing()?,
                announced: X509::stack_from_pem(&files::read(&next(paths))?.unwrap_or_default())
                    .unwrap_or_default(),
                key,
                bundle,
            }),
            _ => need_own_authority(host).and(Err(CommandError::refused(
                "the cluster CA is incomplete: run 'pvecm updatecerts' first",
            ))),
        }
    }

    /// The next key and its certificate, if they were announced under the key that signs.
    fn waiting(&self) -> Option<(&PKey<Private>, &X509)> {
        let next = self.next.as_ref().filter(|it| !it.public_eq(&self.key))?;
        let all = match self.announced.is_empty() {
            true => &self.bundle,
            false => &self.announced,
        };
        let of = |key: &PKey<Private>| all.iter().find(|it| x509::is_of(it, key));
        of(&self.key).and(of(next)).map(|it| (next, it))
    }

    /// The announced certificate, if the file of the CA has lost it.
    fn dropped(&self) -> Option<&X509> {
        let waiting = self.waiting().filter(|(key, _)| !self.has(key));
        waiting.map(|(_, certificate)| certificate)
    }

    /// Whether there is a next key that must never sign.
    fn has_stale_key(&self) -> bool {
        let next = self.next.as_ref();
        next.is_some_and(|it| !it.public_eq(&self.key)) && self.waiting().is_none()
    }

    fn has(&self, key: &PKey<Private>) -> bool {
        self.bundle.iter().any(|it| x509::is_of(it, key))
    }

    /// Certificates of the signing key.
    fn own(&self) -> impl Iterator<Item = &X509> {
        self.bundle.iter().filter(|it| x509::is_of(it, &self.key))
    }

    fn others(&self) -> impl Iterator<Item = &X509> {
        self.bundle.iter().filter(|it| !x509::is_of(it, &self.key))
    }

    fn phase(&self) -> Phase {
        match self.waiting() {
            Some(_) => Phase::Announced,
            None if self.others().next().is_some() => Phase::Switched,
            None => Phase::None,
        }
    }
}

fn next(paths: &Paths) -> std::path::PathBuf {
    paths.pve(layout::NEXT_CA_KEY)
}

/// Progress of the rollover; [`Phase::None`] if the CA was not created by the cluster.
#[must_use]
pub(crate) fn phase(host: &Host) -> Phase {
    State::read(host).map_or(Phase::None, |state| state.phase())
}

/// Whether the cluster has created its CA, and so can replace it.
///
/// # Errors
/// If it has, but the CA is incomplete.
pub(crate) fn is_possible(host: &Host) -> CommandResult<bool> {
    let bundle = x509::bundle(&ca::path(&host.paths))?;
    match State::read(host) {
        Err(_) if bundle.first().is_some_and(|first| !ca::is_ours(first)) => Ok(false),
        state => state.map(|_| true),
    }
}

/// Refuses a CA that an administrator has installed.
pub(crate) fn need_own_authority(host: &Host) -> CommandResult {
    match x509::bundle(&ca::path(&host.paths))?.first() {
        Some(first) if !ca::is_ours(first) => Err(CommandError::refused(
            "cannot replace the key of the CA: it was not created by this cluster; create a new one \
             where it was created",
        )),
        _ => Ok(()),
    }
}

/// Whether [`repair`] has something to do.
pub(super) fn needs_repair(host: &Host) -> bool {
    State::read(host).is_ok_and(|state| state.dropped().is_some() || state.has_stale_key())
}

/// Brings an announcement in line with what another program has done to the CA since.
pub(super) fn repair(changes: &mut Changes<'_>) -> CommandResult {
    let Ok(state) = State::read(changes.host()) else {
        return Ok(());
    };
    if state.has_stale_key() {
        return changes.absent(&next(&changes.host().paths));
    }
    if let Some(dropped) = state.dropped()
        && changes.due("trust the announced cluster CA again")?
    {
        write(changes, state.bundle.iter().chain([dropped]))?;
    }
    Ok(())
}

/// Takes all three steps, in any phase, and without waiting for the nodes.
pub(crate) fn at_once(changes: &mut Changes<'_>, circumstances: &Circumstances) -> CommandResult {
    // Another program may have been interrupted between the key and its certificate.
    ca::ensure(changes, circumstances.now)?;
    start_anew(changes, circumstances)?;
    distrust_others(changes, &State::read(changes.host())?)
}

/// Takes the first two steps at once, in any phase. A key that was announced before is not used, since whoever knows
/// the old one may know that too; the last step drops its certificate.
pub(crate) fn start_anew(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
) -> CommandResult {
    let host = changes.host();
    announce(changes, &State::read(host)?, circumstances)?;
    switch(changes, &State::read(host)?)
}

/// One of the three steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Step {
    /// Create a new CA, and trust it next to the old one
    Announce,
    /// Sign with the new CA
    Switch,
    /// Stop trusting the old CA
    Finish,
}

/// Runs a step, unless that is done already. Returns the current phase and the next action.
///
/// # Errors
/// If the step is not possible yet, or a file cannot be written.
pub(crate) fn step(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
    wanted: Step,
) -> CommandResult<(Phase, &'static str)> {
    repair(changes)?;
    let state = State::read(changes.host())?;
    match (wanted, state.phase()) {
        (Step::Announce, Phase::None) => announce(changes, &state, circumstances)?,
        (Step::Switch, Phase::Announced) => switch(changes, &state)?,
        (Step::Finish, Phase::Switched) => finish(changes, &state)?,
        (Step::Switch, Phase::Switched) => complete(changes, &state)?,
        (Step::Announce, Phase::Announced) => {}
        (Step::Finish, Phase::None) => {
            return Ok((Phase::None, "no new CA key is announced"));
        }
        (Step::Announce, Phase::Switched) => {
            return Err(CommandError::refused(
                "the new CA signs already: run 'pvecm certs rollover finish' before announcing \
                 another one",
            ));
        }
        (Step::Switch, Phase::None) => {
            return Err(CommandError::refused(
                "there is no new CA to switch to: run 'pvecm certs rollover announce' first",
            ));
        }
        (Step::Finish, Phase::Announced) => {
            return Err(CommandError::refused(
                "the old CA still signs: run 'pvecm certs rollover switch' first",
            ));
        }
    }
    Ok(match wanted {
        Step::Announce => (
            Phase::Announced,
            "both CAs are trusted, and the old one signs: install pve-root-ca.pem in browsers and \
             programs that have a copy of it, then run 'pvecm certs rollover switch'",
        ),
        Step::Switch => (
            Phase::Switched,
            "the new CA signs: each node gets a new certificate by itself; on Proxmox VE without \
             pmxcfs-pve, run '/usr/bin/pvecm updatecerts --force' and 'systemctl reload pveproxy'; \
             when all have one, run 'pvecm certs rollover finish'",
        ),
        Step::Finish => (Phase::None, "the old CA is no longer trusted"),
    })
}

fn announce(
    changes: &mut Changes<'_>,
    state: &State,
    circumstances: &Circumstances,
) -> CommandResult {
    if !changes.due("create the next key of the cluster CA, and trust its certificate")? {
        return Ok(());
    }
    let paths = &changes.host().paths;
    let key = ca::take_key(changes)?;
    let made = ca::issue(&key, None, circumstances.now);
    let made = made.map_err(|error| x509::failed("the certificate of the cluster CA", &error))?;
    let certificates = x509::bundle_text([&made].into_iter().chain(state.own()))?;
    let text = [x509::key_text(&key)?, certificates].concat();
    changes.put(&next(paths), &text, SECRET)?;
    write(changes, state.own().chain(state.others()).chain([&made]))
}

fn switch(changes: &mut Changes<'_>, state: &State) -> CommandResult {
    if !changes.due("sign with the next key of the cluster CA")? {
        return Ok(());
    }
    let Some((key, _)) = state.waiting() else {
        return Ok(());
    };
    let paths = &changes.host().paths;
    let text = x509::key_text(key)?;
    let (new, old): (Vec<&X509>, Vec<&X509>) =
        state.bundle.iter().partition(|it| x509::is_of(it, key));
    changes.put(&paths.pve(layout::CA_KEY), &text, SECRET)?;
    write(changes, new.into_iter().chain(old))?;
    changes.absent(&next(paths))
}

/// Completes an interrupted switch, after which the new key signs already.
fn complete(changes: &mut Changes<'_>, state: &State) -> CommandResult {
    let is_first = state
        .bundle
        .first()
        .is_some_and(|it| x509::is_of(it, &state.key));
    if is_first && state.next.is_none() {
        return Ok(());
    }
    if changes.due("put the certificate of the signing CA first")? {
        write(changes, state.own().chain(state.others()))?;
        changes.absent(&next(&changes.host().paths))?;
    }
    Ok(())
}

fn finish(changes: &mut Changes<'_>, state: &State) -> CommandResult {
    let behind = behind(changes.host());
    if !behind.is_empty() {
        return Err(CommandError::refused(format!(
            "nodes still have a certificate of the old CA: {}; run 'pvecm updatecerts' there",
            behind.join(", ")
        )));
    }
    distrust_others(changes, state)
}

fn distrust_others(changes: &mut Changes<'_>, state: &State) -> CommandResult {
    if changes.due("stop trusting the old cluster CA")? {
        write(changes, state.own())?;
        changes.absent(&next(&changes.host().paths))?;
    }
    Ok(())
}

/// Members whose certificate was issued by another cluster CA.
fn behind(host: &Host) -> Vec<String> {
    let removed = clusterconf::removed_nodes(&host.paths);
    let mut nodes = pve::node_directories(&host.paths);
    nodes.retain(|name| !removed.contains(name) && super::node::is_behind(host, name));
    nodes
}

fn write<'a>(changes: &Changes<'_>, bundle: impl Iterator<Item = &'a X509>) -> CommandResult {
    let text = x509::bundle_text(bundle)?;
    changes.put(&ca::path(&changes.host().paths), &text, PUBLIC)
}
