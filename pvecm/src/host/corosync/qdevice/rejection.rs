//! Why a server that responds has no connection with this node.

use std::net::IpAddr;

use corosync_os::text::ShellCommand;
use openssl::x509::X509;

use super::server::{Shown, certificate};
use crate::cluster::conf::Device;
use crate::host::Paths;
use crate::host::command::program;

/// What keeps this node and a server that responds apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The server at this address has another CA than the one that this node trusts.
    OtherCa(IpAddr),
    /// Only their logs say why.
    Unknown,
}

impl Rejection {
    /// The cause, if this node is not connected to a server that has shown this certificate.
    pub(crate) fn of(paths: &Paths, shown: &Shown) -> Self {
        trusted_ca(paths).map_or(Self::Unknown, |ca| Self::between(&ca, shown))
    }

    /// The cause, if it is certain that the server and this node's certificates do not fit.
    pub(crate) fn foreseen(paths: &Paths, device: &Device, cluster: &str) -> Option<Self> {
        let ca = trusted_ca(paths)?;
        let found = Self::between(&ca, &certificate(device, cluster).ok()?);
        (found != Self::Unknown).then_some(found)
    }

    /// Every installation gives its CA the same name. Another name may be that of an admin's intermediate CA.
    fn between(ca: &X509, shown: &Shown) -> Self {
        let certificate = &shown.certificate;
        let names = certificate.issuer_name().try_cmp(ca.subject_name());
        let is_signed = ca.public_key().and_then(|key| certificate.verify(&key));
        match names.is_ok_and(|it| it.is_eq()) && !is_signed.unwrap_or(false) {
            true => Self::OtherCa(shown.address),
            false => Self::Unknown,
        }
    }

    /// What the server does, to follow its name.
    pub(crate) fn what(self) -> &'static str {
        match self {
            Self::OtherCa(_) => "has another CA than the one that this node trusts",
            Self::Unknown => "responds, but this node is not connected to it",
        }
    }

    /// What to do. `serves_others`: whether another node has the server's vote, and so the right certificates.
    pub(crate) fn remedy(self, serves_others: bool) -> String {
        match self {
            Self::OtherCa(_) if serves_others => {
                "'pvecm qdevice repair' copies the certificates from another node".to_owned()
            }
            Self::OtherCa(address) => {
                let setup = ShellCommand::new("pvecm qdevice setup").arg(address.to_string());
                format!("if the server was reinstalled, run {} on one node", setup.words("--force"))
            }
            Self::Unknown => "see 'journalctl -u corosync-qdevice', and 'journalctl -u corosync-qnetd' on the server".to_owned(),
        }
    }
}

/// Reads the CA from the daemon's database: Proxmox VE's setup leaves no file with it.
fn trusted_ca(paths: &Paths) -> Option<X509> {
    let store = paths.corosync("qdevice/net/nssdb");
    let list = ["-L", "-a", "-n", "QNet CA", "-d", store.to_str()?];
    X509::from_pem(program("certutil", list).output().ok()?.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use openssl::ec::{EcGroup, EcKey};
    use openssl::hash::MessageDigest;
    use openssl::nid::Nid;
    use openssl::pkey::PKey;
    use openssl::x509::X509Name;

    use super::*;

    /// A certificate with a new key, which has signed itself.
    fn named(text: &str) -> X509 {
        let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
        let key = PKey::from_ec_key(EcKey::generate(&group).unwrap()).unwrap();
        let mut name = X509Name::builder().unwrap();
        name.append_entry_by_text("CN", text).unwrap();
        let (name, mut certificate) = (name.build(), X509::builder().unwrap());
        certificate.set_subject_name(&name).unwrap();
        certificate.set_issuer_name(&name).unwrap();
        certificate.set_pubkey(&key).unwrap();
        certificate.sign(&key, MessageDigest::sha256()).unwrap();
        certificate.build()
    }

    #[test]
    fn only_namesake_of_ca_counts_as_other() {
        let (ca, address) = (named("QNet CA"), IpAddr::from([10, 0, 0, 9]));
        let judge = |certificate| {
            Rejection::between(
                &ca,
                &Shown {
                    address,
                    certificate,
                },
            )
        };
        assert_eq!(judge(named("QNet CA")), Rejection::OtherCa(address));
        assert_eq!(judge(ca.clone()), Rejection::Unknown);
        assert_eq!(judge(named("Intermediate")), Rejection::Unknown);
    }
}
