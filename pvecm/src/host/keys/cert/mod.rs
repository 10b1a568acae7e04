//! Certificates of the cluster and its nodes, and related keys.
//!
//! | module | owns |
//! |---|---|
//! | `ca` | the cluster CA |
//! | [`rollover`] | replacing the CA's key |
//! | [`list`] | list of all certificates |
//! | `node` | the certificate of a node |
//! | [`authkey`] | the keys for tickets and CSRF tokens |
//! | `forget` | removal of the keys of a former cluster |
//! | `x509` | reading and creating keys and certificates |
//!
//! Invariants: a private key is written before its certificate or public key. Whatever a killed
//! command leaves, the next one repairs. Whoever signs, or changes the CA, holds the lock
//! `host::lock::AUTHORITY`.

pub mod authkey;
mod ca;
mod forget;
pub mod list;
mod node;
pub mod rollover;
#[cfg(test)]
pub(crate) mod tests;
mod x509;

use std::net::IpAddr;
use std::time::Duration;

pub(crate) use ca::{has_key_usage, is_ours, new_key as new_ca_key};
pub(crate) use forget::forget;
pub(crate) use node::{
    can_issue, certified_elsewhere, is_behind, need_valid_authority, new_key as new_node_key,
    replace_key,
};
use openssl::error::ErrorStack;
use openssl::sha::sha256;
use openssl::x509::{GeneralNameRef, X509, X509Ref};
use pmxcfs_core::layout;
pub(crate) use x509::{days_left, keys_for};

use crate::cluster::value::Fingerprint;
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::{Host, files};

/// What certificates depend on besides files: the time and the address of this node.
#[derive(Clone, Debug)]
pub(crate) struct Circumstances {
    /// Time since 1970.
    pub now: Duration,
    /// The address by which other nodes know this one, or why there is none.
    pub address: CommandResult<IpAddr>,
}

impl Circumstances {
    /// Those of this moment.
    #[must_use]
    pub(crate) fn new(host: &Host) -> Self {
        Self {
            now: crate::host::unix_time(),
            address: host.address(),
        }
    }
}

/// Creates and renews the certificates and keys of this node and its cluster. Returns whether the
/// node has a new certificate.
///
/// # Errors
/// If something essential cannot be created; everything else becomes a warning of `changes`.
pub(crate) fn update(
    changes: &mut Changes<'_>,
    circumstances: &Circumstances,
    force: bool,
) -> CommandResult<bool> {
    authkey::ensure(changes)?;
    let authority = ca::ensure(changes, circumstances.now)?;
    rollover::repair(changes)?;
    node::ensure(changes, circumstances, &authority, force)
}

/// Whether another node or program has changed the CA, and this node has yet to catch up.
pub(crate) fn lags_behind_authority(host: &Host) -> bool {
    is_behind(host, host.name.as_str()) || rollover::needs_repair(host)
}

/// A digest of the files that [`lags_behind_authority`] depends on. It takes much less time.
pub(crate) fn authority_digest(host: &Host) -> [u8; 32] {
    let shared = [layout::CA_KEY, layout::CA_CERTIFICATE, layout::NEXT_CA_KEY];
    let own = host
        .paths
        .node(host.name.as_str(), layout::node::CERTIFICATE);
    let paths = shared.map(|it| host.paths.pve(it)).into_iter().chain([own]);
    let texts = paths.filter_map(|path| files::read(&path).ok()?);
    sha256(&Vec::from_iter(texts).concat())
}

/// Fingerprint of the certificate that a node's API uses: that of `pveproxy-ssl.pem`, or else the
/// one issued by the cluster CA.
///
/// # Errors
/// If there is no readable certificate.
pub(crate) fn fingerprint(host: &Host, node: &str) -> CommandResult<Fingerprint> {
    let own = host.paths.node(node, "pveproxy-ssl.pem");
    let path = if own.exists() {
        own
    } else {
        host.paths.node(node, layout::node::CERTIFICATE)
    };
    let pem = files::read(&path)?.ok_or_else(|| {
        CommandError::failed(format!(
            "node '{node}' has no certificate '{}': run 'pvecm updatecerts' there",
            path.display()
        ))
    })?;
    let found = X509::from_pem(&pem).and_then(|it| fingerprint_of(&it));
    found.map_err(|error| {
        CommandError::failed(format!(
            "'{}' is not a valid certificate: {error}",
            path.display()
        ))
    })
}

/// The fingerprints of both certificates that a node may serve. It takes the cluster's if the administrator's is unusable.
pub(crate) fn fingerprints(host: &Host, node: &str) -> Vec<Fingerprint> {
    let read = |name| {
        let pem = files::read(&host.paths.node(node, name)).ok()??;
        X509::from_pem(&pem).and_then(|it| fingerprint_of(&it)).ok()
    };
    ["pveproxy-ssl.pem", layout::node::CERTIFICATE]
        .into_iter()
        .filter_map(read)
        .collect()
}

/// Fingerprint of a certificate.
///
/// # Errors
/// Any error of OpenSSL.
pub fn fingerprint_of(certificate: &X509Ref) -> Result<Fingerprint, ErrorStack> {
    Ok(Fingerprint::new(sha256(&certificate.to_der()?)))
}

/// The IP address in a subject alternative name.
pub(crate) fn address_of(name: &GeneralNameRef) -> Option<IpAddr> {
    let bytes = name.ipaddress()?;
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}
