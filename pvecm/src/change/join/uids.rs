//! Keeps the `uid` of each guest unique, which a node that was cloned from a member would break.
//!
//! An imported guest whose `uid` is taken comes without one. Proxmox VE gives it a new one when it next saves the guest.

use std::collections::BTreeMap;

use crate::cluster::formats::settings;
use crate::error::CommandResult;
use crate::host::lock::LockGuard;
use crate::host::{Host, files, pve};

/// The setting that has the `uid`, and the time at which the guest got it.
const META: &str = "meta";
/// Proxmox VE holds this while it gives a guest a `uid` that another might have.
const LOCK: &str = "domain-guest-identity";

/// The VMIDs of the cluster's guests by their `uid`.
#[derive(Debug, Default)]
pub(super) struct Uids {
    holders: BTreeMap<String, u32>,
    _lock: Option<LockGuard>,
}

impl Uids {
    /// Takes the lock and reads all guests, unless none of the configurations to import has a `uid`.
    pub(super) fn lock<'a>(
        host: &Host,
        mut confs: impl Iterator<Item = &'a [u8]>,
    ) -> CommandResult<Self> {
        if confs.all(|conf| uid(conf).is_none()) {
            return Ok(Self::default());
        }
        let mut uids = Self {
            _lock: Some(LockGuard::take(&host.paths.locks(), LOCK)?),
            holders: BTreeMap::new(),
        };
        for (id, guest) in pve::guests(&host.paths)? {
            let conf = files::read(&host.paths.pve(guest.path(id)))?;
            uids.claim(id, &conf.unwrap_or_default());
        }
        Ok(uids)
    }

    /// Gives a guest the `uid` in its configuration, or else returns the guest that has it.
    pub(super) fn claim(&mut self, id: u32, conf: &[u8]) -> Option<u32> {
        let holder = *self.holders.entry(uid(conf)?).or_insert(id);
        (holder != id).then_some(holder)
    }
}

fn uid(conf: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(conf);
    let (_, uid) = settings::parts(settings::value(&text, META)?).find(|it| it.0 == Some("uid"))?;
    Some(uid.to_owned())
}

/// The configuration without its `uid`. Those of snapshots do not count.
pub(super) fn without(conf: &[u8]) -> Vec<u8> {
    let (main, snapshots) = settings::split_main(conf);
    let text = String::from_utf8_lossy(main);
    let mut parts = Vec::from_iter(settings::value(&text, META).unwrap_or_default().split(','));
    parts.retain(|part| !matches!(part.trim().split_once('='), Some(("uid" | "rtime", _))));
    let meta = Some(parts.join(",")).filter(|it| !it.is_empty());
    [
        &settings::with_value(main, META, meta.as_deref()),
        snapshots,
    ]
    .concat()
}
