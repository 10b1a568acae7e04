//! The cluster CA, which signs the certificates of the nodes.
//!
//! Its certificate is renewed before it expires, if it is not valid yet, or if it lacks extensions
//! that strict clients require. The key and name stay the same, so certificates of nodes remain
//! valid, even for clients that only have the old CA certificate.
//!
//! During a key rollover, the file contains the certificates of both keys (see
//! [`rollover`](super::rollover)); the one that matches the current key signs.
//!
//! A CA installed by an administrator is used if its key is available, and never replaced.

use std::path::PathBuf;
use std::time::Duration;

use corosync_os::text::hex;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, PKeyRef, Private};
use openssl::x509::extension::{BasicConstraints, KeyUsage};
use openssl::x509::{X509, X509Name, X509NameBuilder, X509NameRef, X509Ref};
use pmxcfs_core::layout::{self, CA_ORGANIZATION};

use super::x509::{self, Wanted};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::files::{PUBLIC, SECRET};
use crate::host::{Host, Paths};

/// Size of its key. One of 4096 bits takes seconds, and the unit tests make dozens.
const KEY_BITS: u32 = if cfg!(test) { 2048 } else { 4096 };
/// Lifetime of its certificate.
const DAYS: i64 = 3650;
/// With fewer days left, the certificate is renewed: a node's certificate could no longer get its full lifetime.
const RENEW_DAYS: i64 = 732;

/// The CA, as available to the nodes.
pub(crate) enum Authority {
    /// Can sign.
    Signs {
        /// Its certificate.
        certificate: X509,
        /// Its key.
        key: PKey<Private>,
    },
    /// Does not exist yet, but will be created.
    Due,
    /// Its key is kept elsewhere.
    Elsewhere,
}

/// The necessary change.
enum Need {
    Nothing(X509, PKey<Private>),
    /// A new certificate for this key; keeps the name of the old certificate, if there is one.
    Certificate(PKey<Private>, Option<X509>),
    Both,
    NotOurs,
}

/// Path of the CA certificate.
pub(super) fn path(paths: &Paths) -> PathBuf {
    paths.pve(layout::CA_CERTIFICATE)
}

/// Generates a key for a CA.
pub(crate) fn new_key() -> CommandResult<PKey<Private>> {
    x509::new_key(KEY_BITS)
}

/// A key for a CA, if possible one that was generated in advance.
pub(super) fn take_key(changes: &mut Changes<'_>) -> CommandResult<PKey<Private>> {
    x509::take_key(changes, KEY_BITS)
}

/// Creates or renews the CA.
pub(crate) fn ensure(changes: &mut Changes<'_>, now: Duration) -> CommandResult<Authority> {
    let (what, key, old) = match necessary_change(changes.host(), now)? {
        Need::Nothing(certificate, key) => return Ok(Authority::Signs { certificate, key }),
        Need::NotOurs => return Ok(Authority::Elsewhere),
        Need::Both => ("create the cluster CA", None, None),
        Need::Certificate(key, old) => {
            ("issue a new certificate for the cluster CA", Some(key), old)
        }
    };
    if key.is_none() {
        changes.need_key(KEY_BITS);
    }
    if !changes.due(what)? {
        return Ok(Authority::Due);
    }
    let paths = &changes.host().paths;
    let key = match key {
        Some(key) => key,
        None => {
            let key = take_key(changes)?;
            let text = x509::key_text(&key)?;
            changes.put(&paths.pve(layout::CA_KEY), &text, SECRET)?;
            key
        }
    };
    let made = issue(&key, old.as_deref().map(X509Ref::subject_name), now);
    let certificate =
        made.map_err(|error| x509::failed("the certificate of the cluster CA", &error))?;
    // Other trusted certificates in the file are kept.
    let others = match &old {
        Some(_) => x509::bundle(&path(paths))?,
        None => Vec::new(),
    };
    let others = others.iter().filter(|it| !x509::is_of(it, &key));
    let text = x509::bundle_text([&certificate].into_iter().chain(others))?;
    changes.put(&path(paths), &text, PUBLIC)?;
    if old.is_some() {
        changes.notice(&format!(
            "the certificate of the cluster CA was renewed: give '{}' to the clients that have a copy",
            path(paths).display()
        ));
    }
    Ok(Authority::Signs { certificate, key })
}

fn necessary_change(host: &Host, now: Duration) -> CommandResult<Need> {
    let key = x509::key(&host.paths.pve(layout::CA_KEY))?.or_nothing()?;
    let bundle = x509::bundle(&path(&host.paths))?;
    let signs = |it: &&X509| key.as_ref().is_some_and(|key| x509::is_of(it, key));
    let certificate = bundle.iter().find(signs).or(bundle.first()).cloned();
    Ok(match (key, certificate) {
        (None, Some(certificate)) if !is_ours(&certificate) => Need::NotOurs,
        (None, _) => Need::Both,
        (Some(key), None) => Need::Certificate(key, None),
        (Some(key), Some(certificate)) if !is_ours(&certificate) => {
            if x509::is_of(&certificate, &key) {
                Need::Nothing(certificate, key)
            } else {
                Need::NotOurs
            }
        }
        (Some(key), Some(certificate)) => {
            if !x509::is_of(&certificate, &key) {
                // A key without a certificate: whoever created it was interrupted.
                Need::Certificate(key, None)
            } else if !x509::has_begun(&certificate, now)
                || x509::days_left(&certificate, now) < RENEW_DAYS
                || !has_key_usage(&certificate)
            {
                Need::Certificate(key, Some(certificate))
            } else {
                Need::Nothing(certificate, key)
            }
        }
    })
}

pub(crate) fn is_ours(certificate: &X509Ref) -> bool {
    x509::entry(certificate.subject_name(), Nid::ORGANIZATIONNAME)
        .is_some_and(|name| name == CA_ORGANIZATION)
}

/// Whether the key usage is set. CAs of older releases lack it, and strict clients reject them.
pub(crate) fn has_key_usage(certificate: &X509Ref) -> bool {
    // The library only provides extensions as text.
    let text = certificate.to_text().unwrap_or_default();
    String::from_utf8_lossy(&text).contains("X509v3 Key Usage")
}

pub(super) fn issue(
    key: &PKeyRef<Private>,
    name: Option<&X509NameRef>,
    now: Duration,
) -> Result<X509, ErrorStack> {
    let new = new_name()?;
    let wanted = Wanted {
        subject: name.unwrap_or(&new),
        key,
        serial: &x509::random_serial()?,
        days: DAYS,
        issuer: None,
        extensions: vec![
            BasicConstraints::new().critical().ca().build()?,
            KeyUsage::new()
                .critical()
                .key_cert_sign()
                .crl_sign()
                .build()?,
        ],
        names: None,
    };
    x509::sign(wanted, now)
}

/// A name that no other cluster's CA has.
fn new_name() -> Result<X509Name, ErrorStack> {
    let mut builder = X509NameBuilder::new()?;
    builder.append_entry_by_nid(Nid::COMMONNAME, "Proxmox Virtual Environment")?;
    builder.append_entry_by_nid(Nid::ORGANIZATIONALUNITNAME, &uuid()?)?;
    builder.append_entry_by_nid(Nid::ORGANIZATIONNAME, CA_ORGANIZATION)?;
    Ok(builder.build())
}

/// A random UUID.
fn uuid() -> Result<String, ErrorStack> {
    let mut bytes = [0; 16];
    openssl::rand::rand_bytes(&mut bytes)?;
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let digits = hex(&bytes);
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32];
    Ok(parts.map(|part| digits[part].to_owned()).join("-"))
}

/// The error if the CA's key is kept elsewhere, so that nothing can be signed here.
pub(crate) fn elsewhere(host: &Host) -> CommandError {
    CommandError::failed(format!(
        "'{}' is not the cluster's own CA, and its key is not in '{}': install a certificate for \
         this node as '{}' with its key next to it, or move the CA certificate away to have a new \
         CA created",
        host.paths.pve(layout::CA_CERTIFICATE).display(),
        host.paths.pve(layout::CA_KEY).display(),
        host.paths
            .node(host.name.as_str(), layout::node::CERTIFICATE)
            .display(),
    ))
}
