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
//! Invariants: a key is written before its certificate. The file always contains the certificate of
//! the signing key, so an interrupted step can simply be run again.

use openssl::pkey::{PKey, Private};
use openssl::x509::{X509, X509Ref};
use pmxcfs_core::layout::{self, NODE_CERTIFICATES};

use super::x509;
use super::{Circumstances, ca};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::files::{PUBLIC, SECRET};
use crate::host::keys::retired;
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
                key,
                bundle,
            }),
            _ if bundle.first().is_some_and(|first| !ca::is_ours(first)) => {
                Err(CommandError::refused(
                    "cannot replace the key of the CA: it was not created by this cluster; create a \
                 new one where it was created",
                ))
            }
            _ => Err(CommandError::refused(
                "the cluster CA is incomplete: run 'pvecm updatecerts' first",
            )),
        }
    }

    /// The next key, until it starts signing.
    fn waiting(&self) -> Option<&PKey<Private>> {
        self.next.as_ref().filter(|next| !next.public_eq(&self.key))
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
            Some(next) if self.has(next) => Phase::Announced,
            Some(_) => Phase::None,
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

/// Takes the first two steps at once, in any phase. A key that was announced before is not used, since whoever knows
/// the old one may know that too; the last step drops its certificate.
pub(crate) fn start_anew(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
) -> CommandResult {
    let host = changes.host();
    changes.absent(&next(&host.paths))?;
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
            "the new CA signs: each node gets a new certificate within an hour, or immediately \
             with 'pvecm updatecerts' on that node; on Proxmox VE without pmxcfs-pve, run '/usr/bin/pvecm \
             updatecerts --force' and 'systemctl reload pveproxy'; when all have one, run 'pvecm certs rollover \
             finish'",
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
    let key = match state.waiting() {
        // A key without a certificate: whoever created it was interrupted.
        Some(key) => key.clone(),
        None => {
            let key = ca::take_key(changes)?;
            changes.put(&next(paths), &x509::key_text(&key)?, SECRET)?;
            key
        }
    };
    let made = ca::issue(&key, None, circumstances.now);
    let made = made.map_err(|error| x509::failed("the certificate of the cluster CA", &error))?;
    write(changes, state.own().chain(state.others()).chain([&made]))
}

fn switch(changes: &mut Changes<'_>, state: &State) -> CommandResult {
    if !changes.due("sign with the next key of the cluster CA")? {
        return Ok(());
    }
    let Some(key) = state.waiting() else {
        return Ok(());
    };
    let paths = &changes.host().paths;
    let text = x509::key_text(key)?;
    let (new, old): (Vec<&X509>, Vec<&X509>) =
        state.bundle.iter().partition(|it| x509::is_of(it, key));
    retired::by(paths, &retired::authority(), &[], || {
        changes.put(&paths.pve(layout::CA_KEY), &text, SECRET)?;
        write(changes, new.into_iter().chain(old))?;
        changes.absent(&next(paths))
    })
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
    let behind = behind(changes.host(), &state.key)?;
    if !behind.is_empty() {
        return Err(CommandError::refused(format!(
            "nodes still have a certificate of the old CA: {}; run 'pvecm updatecerts' there",
            behind.join(", ")
        )));
    }
    if changes.due("stop trusting the old cluster CA")? {
        let host = changes.host();
        let names = [
            layout::CA_CERTIFICATE,
            layout::NEXT_CA_KEY,
            NODE_CERTIFICATES,
        ];
        retired::by(
            &host.paths,
            &names,
            &super::node::certified_elsewhere(host)?,
            || {
                write(changes, state.own())?;
                changes.absent(&next(&host.paths))
            },
        )?;
    }
    Ok(())
}

/// Members whose certificate was issued by another cluster CA.
fn behind(host: &Host, key: &PKey<Private>) -> CommandResult<Vec<String>> {
    let mut behind = Vec::new();
    let removed = clusterconf::removed_nodes(&host.paths);
    let nodes = pve::node_directories(&host.paths).into_iter();
    for node in nodes.filter(|node| !removed.contains(node)) {
        let found = x509::certificate(&host.paths.node(&node, layout::node::CERTIFICATE))?.usable();
        let is_behind =
            |it: &X509Ref| super::node::is_of_a_cluster(it) && !it.verify(key).unwrap_or(false);
        if found.is_some_and(|it| is_behind(&it)) {
            behind.push(node);
        }
    }
    Ok(behind)
}

fn write<'a>(changes: &Changes<'_>, bundle: impl Iterator<Item = &'a X509>) -> CommandResult {
    let text = x509::bundle_text(bundle)?;
    changes.put(&ca::path(&changes.host().paths), &text, PUBLIC)
}
