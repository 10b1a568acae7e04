//! List of the cluster's certificates.

use std::path::Path;
use std::time::Duration;

use openssl::x509::{X509NameRef, X509Ref};
use pmxcfs_core::layout;
use serde::Serialize;

use super::{address_of, ca, fingerprint_of, x509};
use crate::error::CommandResult;
use crate::host::{Host, pve};

/// Files of a node that may contain a certificate.
const OF_NODE: [&str; 2] = [layout::node::CERTIFICATE, "pveproxy-ssl.pem"];

/// A certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Shown {
    /// Path in `/etc/pve`.
    pub file: String,
    /// The node that it belongs to; none for the CA.
    pub node: Option<String>,
    /// Its subject.
    pub subject: String,
    /// Its issuer.
    pub issuer: String,
    /// Host names and addresses that it is valid for.
    pub names: Vec<String>,
    /// Start of its validity, in OpenSSL's format.
    pub begins: String,
    /// End of its validity, in the same format.
    pub ends: String,
    /// Whole days until it expires.
    pub days: i64,
    /// SHA-256 fingerprint.
    pub fingerprint: String,
}

/// A file without a valid certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Unusable {
    /// Path in `/etc/pve`.
    pub file: String,
    /// What is wrong with it.
    pub error: String,
}

/// The result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Listed {
    /// The CA's certificates, then those of the nodes by name.
    pub certificates: Vec<Shown>,
    /// Files without a valid certificate.
    pub unusable: Vec<Unusable>,
}

impl Listed {
    /// Adds the content of a file; an invalid file does not hide the others.
    fn add(&mut self, file: String, found: CommandResult<Vec<Shown>>) {
        match found {
            Ok(found) => self.certificates.extend(found),
            Err(failure) => self.unusable.push(Unusable {
                file,
                error: failure.to_string(),
            }),
        }
    }
}

/// Lists all certificates.
#[must_use]
pub(crate) fn list(host: &Host, now: Duration) -> Listed {
    let mut all = Listed::default();
    let authority = ca::path(&host.paths);
    let file = layout::CA_CERTIFICATE.to_owned();
    let found = x509::bundle(&authority).and_then(|bundle| {
        let each = bundle
            .iter()
            .map(|it| shown(it, file.clone(), None, now, &authority));
        each.collect()
    });
    all.add(file.clone(), found);
    for node in pve::node_directories(&host.paths) {
        for file in OF_NODE {
            let path = host.paths.node(&node, file);
            let file = format!("nodes/{node}/{file}");
            let found = x509::certificate(&path).and_then(|found| {
                let found = found.or_nothing()?.into_iter();
                let each = found.map(|it| shown(&it, file.clone(), Some(node.clone()), now, &path));
                each.collect()
            });
            all.add(file.clone(), found);
        }
    }
    all
}

fn shown(
    certificate: &X509Ref,
    file: String,
    node: Option<String>,
    now: Duration,
    path: &Path,
) -> CommandResult<Shown> {
    let fingerprint = fingerprint_of(certificate).map_err(|error| x509::unusable(path, error))?;
    let alternatives = certificate.subject_alt_names();
    let names = alternatives.iter().flatten().filter_map(|name| {
        let dns = name.dnsname().map(str::to_owned);
        dns.or_else(|| Some(address_of(name)?.to_string()))
    });
    Ok(Shown {
        file,
        node,
        subject: words(certificate.subject_name()),
        issuer: words(certificate.issuer_name()),
        names: names.collect(),
        begins: certificate.not_before().to_string(),
        ends: certificate.not_after().to_string(),
        days: x509::days_left(certificate, now),
        fingerprint: fingerprint.to_string(),
    })
}

fn words(name: &X509NameRef) -> String {
    let entry = |entry: &openssl::x509::X509NameEntryRef| {
        let kind = entry.object().nid().short_name().unwrap_or("?").to_owned();
        let value = String::from_utf8_lossy(entry.data().as_slice());
        format!("{kind}={value}")
    };
    name.entries().map(entry).collect::<Vec<_>>().join(", ")
}
