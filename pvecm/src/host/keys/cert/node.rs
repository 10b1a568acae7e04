//! The certificate of a node.
//!
//! It is replaced if it is missing, does not match the key or the cluster CA, lacks a name or
//! address of the node, is about to expire, is not valid yet, or lacks what strict clients require.
//! A valid certificate of another issuer is kept.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use openssl::asn1::Asn1Integer;
use openssl::bn::BigNum;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{PKey, PKeyRef, Private};
use openssl::x509::extension::{BasicConstraints, ExtendedKeyUsage, SubjectAlternativeName};
use openssl::x509::{X509, X509Name, X509NameBuilder, X509Ref, X509VerifyResult};
use pmxcfs_core::layout;

use super::ca::{self, Authority, elsewhere};
use super::x509::{self, Wanted};
use super::{Circumstances, address_of};
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::files::{self, PUBLIC, SECRET};
use crate::host::keys::rotation;
use crate::host::{Host, Paths, pve};

/// Size of its key.
const KEY_BITS: u32 = 2048;
/// Maximum lifetime in days.
const DAYS_MAX: i64 = 730;
/// With fewer days left, the certificate is renewed.
const RENEW_DAYS: i64 = 30;
/// Days between its expiry and that of the CA.
const DAYS_BEFORE_AUTHORITY: i64 = 2;
/// With fewer days left, the CA signs no certificates.
const AUTHORITY_DAYS_MIN: i64 = 14;
/// Maximum length of a common name in X.509.
const COMMON_NAME_MAX: usize = 64;
/// Names of the key and certificate in the node's directory.
const FILES: (&str, &str) = (layout::node::KEY, layout::node::CERTIFICATE);

/// Creates or renews the certificate of this node; returns whether it did.
pub(crate) fn ensure(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
    authority: &Authority,
    force: bool,
) -> CommandResult<bool> {
    let host = changes.host();
    let name = host.name.as_str();
    let paths = [FILES.0, FILES.1].map(|file| host.paths.node(name, file));
    let key = x509::key(&paths[0])?.usable();
    let found = x509::certificate(&paths[1])?.usable();
    let names = circumstances
        .address
        .clone()
        .map(|address| Names::new(host, address));
    let why = if force {
        "as asked".to_owned()
    } else {
        let now = circumstances.now;
        match reason(key.as_deref(), found.as_deref(), authority, &names, now) {
            Some(why) => why,
            None => return Ok(false),
        }
    };
    let serves = found.is_some_and(|it| {
        x509::has_begun(&it, circumstances.now)
            && x509::days_left(&it, circumstances.now) > 0
            && key.as_ref().is_some_and(|key| x509::is_of(&it, key))
    });
    // A removed node knows the present key, so the new CA must not sign it.
    let is_rotating =
        rotation::is_unfinished(&host.paths) && matches!(authority, Authority::Signs { .. });
    if is_rotating && serves && !force {
        return Ok(false);
    }
    let key = key.filter(|_| !is_rotating);
    let made = renew(changes, circumstances, authority, names, key, &why);
    match made {
        // The existing certificate still works, so this is only an error if a new one was
        // requested.
        Err(failure) if serves && !force => {
            changes.warn(format!("the certificate stays as it is ({why}): {failure}"));
            Ok(false)
        }
        made => made,
    }
}

/// Generates a key for a node.
pub(crate) fn new_key() -> CommandResult<PKey<Private>> {
    x509::new_key(KEY_BITS)
}

/// Whether the cluster can replace the certificate of a node: it has the key of its CA, and the certificate is not
/// that of another issuer.
pub(crate) fn can_issue(host: &Host, node: &str) -> CommandResult<bool> {
    let bundle = x509::bundle(&ca::path(&host.paths))?;
    let key = x509::key(&host.paths.pve(layout::CA_KEY))?.usable();
    let key = key.filter(|key| bundle.iter().any(|it| x509::is_of(it, key)));
    let found = x509::certificate(&host.paths.node(node, FILES.1))?.usable();
    Ok(key.is_some_and(|key| {
        found.is_none_or(|it| is_of_a_cluster(&it) || it.verify(&key).unwrap_or(false))
    }))
}

/// The nodes with a directory whose certificate the cluster cannot replace.
pub(crate) fn certified_elsewhere(host: &Host) -> CommandResult<Vec<String>> {
    let mut found = Vec::new();
    for node in pve::node_directories(&host.paths) {
        if !can_issue(host, &node)? {
            found.push(node);
        }
    }
    Ok(found)
}

/// Refuses an administrator's CA that has expired, or that would have to sign and is too close to that.
pub(crate) fn need_valid_authority(host: &Host, now: Duration) -> CommandResult {
    let bundle = x509::bundle(&ca::path(&host.paths))?;
    let key = x509::key(&host.paths.pve(layout::CA_KEY))?.usable();
    let signer = key.and_then(|key| bundle.iter().find(|it| x509::is_of(it, &key)));
    let least = signer.map_or(0, |_| AUTHORITY_DAYS_MIN);
    match signer.or(bundle.first()) {
        Some(it) if !ca::is_ours(it) && x509::days_left(it, now) < least => {
            Err(CommandError::refused(format!(
                "your CA has expired, or does so within two weeks ({}): install a newer certificate as '{}'",
                it.not_after(),
                ca::path(&host.paths).display()
            )))
        }
        _ => Ok(()),
    }
}

/// Gives this node a new key, and a certificate for it.
pub(crate) fn replace_key(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
) -> CommandResult {
    let authority = ca::ensure(changes, circumstances.now)?;
    let names = Names::new(changes.host(), circumstances.address.clone()?);
    renew(
        changes,
        circumstances,
        &authority,
        Ok(names),
        None,
        "its key is replaced",
    )
    .map(drop)
}

/// The reason for issuing a new certificate, if there is one.
fn reason(
    key: Option<&PKeyRef<Private>>,
    found: Option<&X509Ref>,
    authority: &Authority,
    names: &CommandResult<Names>,
    now: Duration,
) -> Option<String> {
    let Some(found) = found else {
        return Some("none found".to_owned());
    };
    if !key.is_some_and(|key| x509::is_of(found, key)) {
        return Some("its key does not match".to_owned());
    }
    let left = x509::days_left(found, now);
    let lifetime = match authority {
        Authority::Elsewhere => return None,
        Authority::Due => return Some("the cluster CA is new".to_owned()),
        Authority::Signs { certificate, .. } => {
            if !is_by(found, certificate) {
                return is_of_a_cluster(found).then(|| "issued by another CA".to_owned());
            }
            if certificate.subject_key_id().is_some() && found.authority_key_id().is_none() {
                return Some("strict clients require the identifier of the CA's key".to_owned());
            }
            lifetime(certificate, now).unwrap_or(0)
        }
    };
    if !x509::has_begun(found, now) {
        return Some(format!("not valid before {}", found.not_before()));
    }
    if left < RENEW_DAYS && left + 1 < lifetime {
        return Some(format!("expires in {left} days"));
    }
    let names = names.as_ref().ok()?;
    let lacks = names.missing_in(found);
    (!lacks.is_empty()).then(|| format!("it lacks {}", lacks.join(", ")))
}

fn is_by(found: &X509Ref, authority: &X509Ref) -> bool {
    // The name must match as well: a CA with the same key may have another name.
    let is_signed = authority.public_key().and_then(|key| found.verify(&key));
    authority.issued(found) == X509VerifyResult::OK && is_signed.unwrap_or(false)
}

/// Whether a node has a certificate of a cluster CA other than the one that signs. No node has while that CA is
/// incomplete, as it is between the two renames that replace it.
pub(crate) fn is_behind(host: &Host, node: &str) -> bool {
    let check = || {
        let found = x509::certificate(&host.paths.node(node, FILES.1))
            .ok()?
            .usable()?;
        let key = x509::key(&host.paths.pve(layout::CA_KEY)).ok()?.usable()?;
        let bundle = x509::bundle(&ca::path(&host.paths)).ok()?;
        let signer = bundle.iter().find(|it| x509::is_of(it, &key))?;
        Some(is_of_a_cluster(&found) && !is_by(&found, signer))
    };
    check().unwrap_or(false)
}

/// Whether the issuer looks like a cluster CA, not like that of an administrator.
pub(super) fn is_of_a_cluster(found: &X509Ref) -> bool {
    x509::entry(found.issuer_name(), Nid::ORGANIZATIONNAME)
        .is_some_and(|name| name == layout::CA_ORGANIZATION)
}

fn renew(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
    authority: &Authority,
    names: CommandResult<Names>,
    key: Option<PKey<Private>>,
    why: &str,
) -> CommandResult<bool> {
    let host = changes.host();
    let names = names?;
    if let Authority::Elsewhere = authority {
        return Err(elsewhere(host));
    }
    let node = host.name.as_str();
    if key.is_none() {
        changes.need_key(KEY_BITS);
    }
    let due = changes.due(format!("issue a certificate for node '{node}': {why}"))?;
    let Authority::Signs {
        certificate,
        key: signer,
    } = authority
    else {
        return Ok(false);
    };
    let days = lifetime(certificate, circumstances.now)?;
    if !due {
        return Ok(false);
    }
    let key = match key {
        Some(key) => key,
        None => {
            let key = x509::take_key(changes, KEY_BITS)?;
            changes.put(
                &host.paths.node(node, FILES.0),
                &x509::key_text(&key)?,
                SECRET,
            )?;
            key
        }
    };
    let serial = Serial::next(&host.paths)?;
    // Written before the certificate, so that no serial number is used twice.
    changes.put(&serial_path(&host.paths), serial.text.as_bytes(), SECRET)?;
    let issuer = (&**certificate, &**signer);
    let made = issue(
        &names,
        &key,
        &serial.number,
        days,
        issuer,
        circumstances.now,
    );
    let text = made.and_then(|made| made.to_pem());
    let text = text.map_err(|error| x509::failed("the certificate of this node", &error))?;
    changes.put(&host.paths.node(node, FILES.1), &text, PUBLIC)?;
    Ok(true)
}

/// Lifetime of a new certificate in days, starting yesterday.
fn lifetime(authority: &X509Ref, now: Duration) -> CommandResult<i64> {
    let left = x509::days_left(authority, now);
    if left < AUTHORITY_DAYS_MIN {
        return Err(CommandError::failed(
            "CA expires in less than 2 weeks, unable to generate certificate.",
        ));
    }
    Ok(DAYS_MAX.min(left - DAYS_BEFORE_AUTHORITY))
}

fn issue(
    names: &Names,
    key: &PKeyRef<Private>,
    serial: &Asn1Integer,
    days: i64,
    issuer: (&X509Ref, &PKeyRef<Private>),
    now: Duration,
) -> Result<X509, ErrorStack> {
    let wanted = Wanted {
        subject: &*names.subject()?,
        key,
        serial,
        days,
        issuer: Some(issuer),
        extensions: vec![
            BasicConstraints::new().build()?,
            ExtendedKeyUsage::new().server_auth().build()?,
        ],
        names: Some(names.alternatives()),
    };
    x509::sign(wanted, now)
}

/// Names and addresses of a node.
struct Names {
    address: IpAddr,
    node: String,
    /// The name with the search domain, if there is one.
    full: String,
}

impl Names {
    fn new(host: &Host, address: IpAddr) -> Self {
        let node = host.name.to_string();
        let full = match search_domain(&host.paths) {
            Some(domain) => format!("{node}.{domain}"),
            None => node.clone(),
        };
        Self {
            address,
            node,
            full,
        }
    }

    fn dns(&self) -> Vec<&str> {
        let mut all = vec!["localhost", &self.node];
        if self.full != self.node {
            all.push(&self.full);
        }
        all
    }

    fn alternatives(&self) -> SubjectAlternativeName {
        let mut names = SubjectAlternativeName::new();
        names.ip("127.0.0.1").ip("::1").dns("localhost");
        names.ip(&self.address.to_string());
        for name in self.dns().split_off(1) {
            names.dns(name);
        }
        names
    }

    fn missing_in(&self, found: &X509Ref) -> Vec<String> {
        let names = found.subject_alt_names();
        let names: Vec<_> = names.iter().flatten().collect();
        let dns: BTreeSet<&str> = names.iter().filter_map(|name| name.dnsname()).collect();
        let ip: BTreeSet<IpAddr> = names.iter().filter_map(|name| address_of(name)).collect();
        let mut missing = Vec::new();
        if !ip.contains(&self.address) {
            missing.push(self.address.to_string());
        }
        let lacked = self.dns().into_iter().filter(|name| !dns.contains(name));
        missing.extend(lacked.map(str::to_owned));
        missing
    }

    fn subject(&self) -> Result<X509Name, ErrorStack> {
        let common = if self.full.len() <= COMMON_NAME_MAX {
            &self.full
        } else {
            &self.node
        };
        let mut builder = X509NameBuilder::new()?;
        builder.append_entry_by_nid(Nid::ORGANIZATIONALUNITNAME, "PVE Cluster Node")?;
        builder.append_entry_by_nid(Nid::ORGANIZATIONNAME, "Proxmox Virtual Environment")?;
        builder.append_entry_by_nid(Nid::COMMONNAME, common)?;
        Ok(builder.build())
    }
}

/// The first search domain; the last line that sets one counts.
fn search_domain(paths: &Paths) -> Option<String> {
    let text = files::read(&paths.at("etc/resolv.conf")).ok()??;
    let text = String::from_utf8_lossy(&text);
    let domain = text.lines().rev().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let known = matches!(words.next(), Some("search" | "domain"));
        words.next().filter(|_| known)
    })?;
    let domain = domain.trim_end_matches('.');
    crate::cluster::value::is_address(domain).then(|| domain.to_owned())
}

fn serial_path(paths: &Paths) -> std::path::PathBuf {
    paths.pve(layout::CA_SERIAL)
}

/// The serial number of a new certificate.
struct Serial {
    number: Asn1Integer,
    /// New content of the file with the last serial number.
    text: String,
}

impl Serial {
    /// Takes the next number after that of the file and those of all nodes, as the file may be
    /// missing or outdated.
    fn next(paths: &Paths) -> CommandResult<Self> {
        let text = files::read(&serial_path(paths))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let mut last = BigNum::from_hex_str(text.trim())
            .or_else(|_| BigNum::new())
            .map_err(|error| x509::failed("a serial number", &error))?;
        for node in pve::node_directories(paths) {
            let found = x509::certificate(&paths.node(&node, FILES.1)).ok();
            let number = found
                .and_then(x509::Loaded::usable)
                .filter(|it| is_of_a_cluster(it))
                .and_then(|it| it.serial_number().to_bn().ok());
            // Random serial numbers of another CA are ignored.
            last = number
                .filter(|it| it.num_bits() <= 64 && *it > last)
                .unwrap_or(last);
        }
        let counted = last.add_word(1).and_then(|()| {
            let number = last.to_asn1_integer()?;
            Ok((number, last.to_hex_str()?.to_string()))
        });
        let (number, text) = counted.map_err(|error| x509::failed("a serial number", &error))?;
        Ok(Self {
            number,
            text: format!("{text}\n"),
        })
    }
}
