//! Reads and checks certificates.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::x509::X509;

use super::facts::{AuthorityKey, Certificate, CertificateContent, Facts};
use super::{Check, Finding, Level};
use crate::host::files;
use crate::host::keys::cert::{address_of, fingerprint_of, has_key_usage, is_ours};

/// Seconds of a day.
const DAY: i64 = 24 * 60 * 60;
/// With fewer days left, a certificate should be renewed.
const RENEW_DAYS: i64 = 30;
/// The administrator's certificate for the API service.
pub(super) const CUSTOM: &str = "pveproxy-ssl.pem";

/// Reads the certificate at `path`, if it exists. If there are `authorities`, one of them must have
/// signed it.
pub(super) fn read(
    path: &Path,
    node: Option<&str>,
    authorities: &[X509],
    now: Duration,
) -> Option<Certificate> {
    let text = match files::read(path) {
        Ok(text) => Ok(text?),
        Err(failure) => Err(failure.to_string()),
    };
    let parsed = text.and_then(|text| {
        X509::from_pem(&text).map_err(|_| "not a valid PEM certificate".to_owned())
    });
    let is_signed = match &parsed {
        Ok(certificate) if !authorities.is_empty() => {
            Some(authorities.iter().any(|it| is_by(certificate, it)))
        }
        _ => None,
    };
    let content = parsed.and_then(|certificate| {
        content(&certificate, now).map_err(|error| format!("it cannot be parsed: {error}"))
    });
    Some(Certificate {
        path: path.to_owned(),
        node: node.map(str::to_owned),
        is_custom: path.ends_with(CUSTOM),
        is_signed,
        content,
    })
}

/// The certificates of the cluster CA; two during a key rollover.
pub(super) fn authorities(path: &Path) -> Vec<X509> {
    let text = files::read(path).ok().flatten().unwrap_or_default();
    X509::stack_from_pem(&text).unwrap_or_default()
}

/// Checks the key at `path` against the CA certificates. Those are also empty if their file is
/// unreadable, which is reported separately.
pub(super) fn authority_key(path: &Path, authorities: &[X509], is_readable: bool) -> AuthorityKey {
    let text = match files::read(path) {
        Ok(text) => text.unwrap_or_default(),
        Err(_) => return AuthorityKey::Unusable,
    };
    let is_kept_elsewhere = authorities.first().is_some_and(|it| !is_ours(it));
    if text.is_empty() {
        // Without a certificate, there is no CA yet.
        return match is_kept_elsewhere || authorities.is_empty() {
            true => AuthorityKey::Good,
            false => AuthorityKey::Absent,
        };
    }
    // No passphrase prompt: the programs that use the key could not ask either.
    let Ok(key) = PKey::private_key_from_pem_callback(&text, |_| Ok(0)) else {
        return AuthorityKey::Unusable;
    };
    let is_of = |it: &X509| it.public_key().is_ok_and(|public| public.public_eq(&key));
    match is_kept_elsewhere || !is_readable || authorities.iter().any(is_of) {
        true => AuthorityKey::Good,
        false => AuthorityKey::Other,
    }
}

fn is_by(certificate: &X509, authority: &X509) -> bool {
    let key = authority.public_key();
    key.is_ok_and(|key| certificate.verify(&key).unwrap_or(false))
}

fn content(certificate: &X509, now: Duration) -> Result<CertificateContent, ErrorStack> {
    let now = Asn1Time::from_unix(libc::time_t::try_from(now.as_secs()).unwrap_or(0))?;
    let alternatives = certificate.subject_alt_names();
    let alternatives = || alternatives.iter().flatten();
    let names = alternatives().filter_map(|name| name.dnsname());
    let addresses = alternatives().filter_map(address_of);
    Ok(CertificateContent {
        starts_in: until(&now, certificate.not_before())?,
        ends_in: until(&now, certificate.not_after())?,
        names: names.map(str::to_owned).collect(),
        addresses: addresses.collect(),
        fingerprint: fingerprint_of(certificate)?.to_string(),
        has_key_usage: has_key_usage(certificate),
        is_cluster_ca: is_ours(certificate),
    })
}

/// Seconds between two times.
fn until(from: &Asn1TimeRef, to: &Asn1TimeRef) -> Result<i64, ErrorStack> {
    let apart = from.diff(to)?;
    Ok(i64::from(apart.days) * DAY + i64::from(apart.secs))
}

pub(super) const CHECK: &str = "certificates";

/// Checks the certificates of all nodes.
pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let Some(files) = &facts.files else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    let own = |it: &Certificate| it.node.as_deref() == Some(facts.node.as_str());
    if !files.certificates.iter().any(own) {
        let what = "this node has none: the API service cannot start";
        findings.push(Check::new(CHECK, &facts.node).warn(what, "'pvecm updatecerts'"));
    }
    findings.extend(signing(&files.authority_key));
    let members = files.members.as_ref();
    for certificate in &files.certificates {
        let subject = certificate.path.display().to_string();
        let check = Check::new(CHECK, &subject);
        let content = match &certificate.content {
            Ok(content) => content,
            Err(why) => {
                findings.push(check.fail(why.clone(), renewal(certificate)));
                continue;
            }
        };
        let faults = faults(certificate, content, |node| members?.address(node));
        if faults.is_empty() {
            let what = format!("valid for another {} days", content.ends_in / DAY);
            findings.push(check.ok(what));
        }
        for (level, what) in faults {
            findings.push(check.finding(level, what, Some(renewal(certificate))));
        }
    }
    findings
}

/// Checks the key that signs node certificates.
fn signing(key: &AuthorityKey) -> Option<Finding> {
    let (what, remedy) = match key {
        AuthorityKey::Good => return None,
        AuthorityKey::Absent => (
            "it is missing: no node gets a new certificate",
            "'pvecm updatecerts' on every node creates a new CA and issues certificates",
        ),
        AuthorityKey::Other => (
            "no certificate in '/etc/pve/pve-root-ca.pem' matches this key: \
             what it signs is not trusted",
            "'pvecm updatecerts' on every node creates a CA certificate for it and issues new ones",
        ),
        AuthorityKey::Unusable => (
            "it cannot be used: no node gets a new certificate",
            "'mv /etc/pve/priv/pve-root-ca.key /root/', then 'pvecm updatecerts' on every node creates a \
             new CA and issues certificates",
        ),
    };
    let subject = "/etc/pve/priv/pve-root-ca.key";
    Some(Check::new("certificates", subject).fail(what, remedy))
}

fn renewal(certificate: &Certificate) -> String {
    match &certificate.node {
        Some(node) if certificate.is_custom => format!(
            "get a new one from whoever issued it; or move it away on {node} and restart the \
             service on port 8006, which then uses the certificate from the cluster CA"
        ),
        Some(node) => {
            format!("on {node}: 'pvecm updatecerts --force', then restart the service on port 8006")
        }
        None if certificate.content.is_err() => {
            "'mv /etc/pve/pve-root-ca.pem /root/', then 'pvecm updatecerts' on every node"
                .to_owned()
        }
        None if certificate
            .content
            .as_ref()
            .is_ok_and(|it| it.is_cluster_ca) =>
        {
            "'pvecm updatecerts' renews it".to_owned()
        }
        None => "renew it where it was created, and install it here".to_owned(),
    }
}

fn faults(
    certificate: &Certificate,
    content: &CertificateContent,
    address_of: impl Fn(&str) -> Option<IpAddr>,
) -> Vec<(Level, String)> {
    let mut faults = Vec::new();
    let days = content.ends_in / DAY;
    if content.ends_in <= 0 {
        faults.push((Level::Fail, format!("expired {} days ago", -days)));
    } else if content.ends_in < RENEW_DAYS * DAY {
        faults.push((Level::Warn, format!("expires in {days} days")));
    }
    if content.starts_in > 0 {
        let what =
            "it is not valid yet: the clock of this node, or of the one that made it, is wrong";
        faults.push((Level::Fail, what.to_owned()));
    }
    if certificate.node.is_none() && !content.has_key_usage {
        let what = "it has no key usage, so strict clients such as Python 3.13 reject it";
        faults.push((Level::Warn, what.to_owned()));
    }
    if certificate.is_signed == Some(false) {
        let what = "not issued by the CA of this cluster".to_owned();
        faults.push((Level::Fail, what));
    }
    // Certificates of other issuers have the names that their owners chose.
    let (Some(node), Some(_)) = (certificate.node.as_deref(), certificate.is_signed) else {
        return faults;
    };
    if !content.names.iter().any(|name| name == node) {
        faults.push((Level::Warn, format!("the name '{node}' is not in it")));
    }
    if let Some(address) = address_of(node)
        && !content.addresses.contains(&address)
    {
        faults.push((
            Level::Warn,
            format!("the node's address {address} is not in it"),
        ));
    }
    faults
}
