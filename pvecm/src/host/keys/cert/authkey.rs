//! The key that signs login tickets, and the key for CSRF tokens.
//!
//! The ticket key is replaced every day. The previous public key is kept, as its tickets are still
//! valid.
//!
//! Invariant: changes are made under the cluster lock `authkey`. During the daily change, the public key of the
//! signing key always exists, as `authkey.pub` or `authkey.pub.old`.

use std::time::{Duration, UNIX_EPOCH};

use openssl::pkey::{PKey, PKeyRef, Private};
use pmxcfs_core::layout::{CSRF_KEY, OLD_TICKET_PUBLIC_KEY, TICKET_KEY, TICKET_PUBLIC_KEY};

use super::x509;
use crate::error::CommandResult;
use crate::host::changes::{Changes, Mode};
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::lock::LockGuard;
use crate::host::{Host, pve};

/// Size of both keys.
const KEY_BITS: u32 = 2048;
/// Age at which the ticket key is replaced.
const AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Name of the cluster lock.
const LOCK: &str = "authkey";

/// Creates missing keys.
pub(super) fn ensure(changes: &mut Changes<'_>) -> CommandResult {
    let paths = &changes.host().paths;
    let secret = paths.pve(CSRF_KEY);
    let due = |changes: &mut Changes<'_>, what: &str| {
        changes.need_key(KEY_BITS);
        changes.due(what)
    };
    if files::read(&secret)?.is_none_or(|text| text.is_empty())
        && due(changes, "generate the key for CSRF tokens")?
    {
        let key = x509::key_text(&*x509::take_key(changes, KEY_BITS)?)?;
        changes.put(&secret, &key, SECRET)?;
    }
    if !is_whole(changes.host())? && due(changes, "generate the key that signs tickets")? {
        let _lock = LockGuard::take(&paths.locks(), LOCK)?;
        if !is_whole(changes.host())? {
            let key = match x509::key(&paths.pve(TICKET_KEY))?.usable() {
                Some(key) => key,
                None => {
                    let key = x509::take_key(changes, KEY_BITS)?;
                    let text = x509::key_text(&key)?;
                    changes.put(&paths.pve(TICKET_KEY), &text, SECRET)?;
                    key
                }
            };
            changes.put(&paths.pve(TICKET_PUBLIC_KEY), &public_text(&key)?, PUBLIC)?;
        }
    }
    Ok(())
}

/// Replaces the ticket key if it is older than a day; returns whether it did. `now` is the time
/// since 1970.
///
/// # Errors
/// If the cluster is read-only, or another node holds the lock for too long.
pub(crate) fn rotate(host: &Host, now: Duration) -> CommandResult<bool> {
    pve::need_quorum(&host.paths)?;
    if !is_old(host, now) {
        return Ok(false);
    }
    let key = x509::new_key(KEY_BITS)?;
    let _lock = LockGuard::take(&host.paths.locks(), LOCK)?;
    // Another node may have done it in the meantime.
    if !is_old(host, now) {
        return Ok(false);
    }
    let changes = Changes::new(host, Mode::Apply, true);
    let public = host.paths.pve(TICKET_PUBLIC_KEY);
    if let Some(old) = files::read(&public)? {
        changes.put(&host.paths.pve(OLD_TICKET_PUBLIC_KEY), &old, PUBLIC)?;
    }
    changes.put(&public, &public_text(&key)?, PUBLIC)?;
    let text = x509::key_text(&key)?;
    changes.put(&host.paths.pve(TICKET_KEY), &text, SECRET)?;
    Ok(true)
}

/// Replaces both keys, and keeps no previous one: all tickets and CSRF tokens become invalid.
pub(crate) fn replace(host: &Host) -> CommandResult {
    let (key, secret) = (x509::new_key(KEY_BITS)?, x509::new_key(KEY_BITS)?);
    let _lock = LockGuard::take(&host.paths.locks(), LOCK)?;
    let (paths, mut changes) = (&host.paths, Changes::new(host, Mode::Apply, true));
    changes.absent(&paths.pve(OLD_TICKET_PUBLIC_KEY))?;
    changes.put(&paths.pve(TICKET_KEY), &x509::key_text(&key)?, SECRET)?;
    changes.put(&paths.pve(TICKET_PUBLIC_KEY), &public_text(&key)?, PUBLIC)?;
    changes.put(&paths.pve(CSRF_KEY), &x509::key_text(&secret)?, SECRET)
}

fn is_old(host: &Host, now: Duration) -> bool {
    let changed = host.paths.pve(TICKET_PUBLIC_KEY).metadata();
    let changed = changed.and_then(|it| it.modified()).ok();
    let changed = changed.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    changed.is_some_and(|changed| now.saturating_sub(changed) > AGE_MAX)
}

/// Whether both halves of the key exist and match.
fn is_whole(host: &Host) -> CommandResult<bool> {
    let key = x509::key(&host.paths.pve(TICKET_KEY))?.usable();
    let public = files::read(&host.paths.pve(TICKET_PUBLIC_KEY))?.unwrap_or_default();
    let public = PKey::public_key_from_pem(&public).ok();
    Ok(key
        .zip(public)
        .is_some_and(|(key, public)| key.public_eq(&public)))
}

fn public_text(key: &PKeyRef<Private>) -> CommandResult<Vec<u8>> {
    key.public_key_to_pem()
        .map_err(|error| x509::failed("the text of a public key", &error))
}
