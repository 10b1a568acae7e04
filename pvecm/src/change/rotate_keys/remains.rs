//! The secrets that a removed node may know, and that only the administrator can replace.

use std::fs;
use std::path::Path;

use super::ring_key;
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::listed;
use crate::error::CommandResult;
use crate::host::keys::cert::{self, rollover};
use crate::host::{Host, files};

/// How the names in `priv` begin that hold no secret, or one that the command replaces.
const KNOWN: [&str; 12] = [
    ".",
    "authkey.key",
    "authorized_keys",
    "conflicts",
    "forget",
    "ipam.db",
    "join-tokens",
    "known_hosts",
    "lock",
    "macs.db",
    "pve-root-ca",
    "rotate-keys",
];

/// One line for each kind.
pub(super) fn find(host: &Host, conf: &ClusterConf) -> CommandResult<Vec<String>> {
    let mut lines = vec![
        "root's password on each node; it can fetch the new keys, so run this command again if you \
         change it now"
            .to_owned(),
    ];
    let mut private = secrets_in(&host.paths.pve("priv"))?;
    let mut tls = Vec::new();
    for node in conf.nodes() {
        let path = |name| host.paths.node(&node.name, name);
        private.extend(secrets_in(&path("priv"))?);
        tls.extend(Some(path("pveproxy-ssl.key")).filter(|it| it.exists()));
        if !cert::can_issue(host, &node.name)? {
            tls.push(path("pve-ssl.key"));
        }
    }
    let ca_key = host.paths.pve("priv/pve-root-ca.key");
    if !rollover::is_possible(host)? && ca_key.exists() {
        tls.push(ca_key);
    }
    if !private.is_empty() {
        let private = listed(private);
        lines.push(format!(
            "storage keys, API tokens, passwords and other secrets in {private}"
        ));
    }
    if !tls.is_empty() {
        let tls = listed(tls.iter().map(|it| it.display()));
        lines.push(format!("the keys of your own certificates: {tls}"));
    }
    if conf.has_device() {
        lines.push(
            "the key of the QDevice, which is valid until its server has a new CA".to_owned(),
        );
    }
    if !ring_key::uses(conf, "crypto_cipher") {
        lines.push(
            "all new keys in /etc/pve, since the ring is not encrypted: set 'crypto_cipher' and \
             'crypto_hash' in corosync.conf, and run this command again"
                .to_owned(),
        );
    }
    Ok(lines)
}

/// The paths of the entries that are not known or empty, sorted.
fn secrets_in(directory: &Path) -> CommandResult<Vec<String>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut names = files::names(directory)?;
    names.retain(|name| {
        !KNOWN
            .iter()
            .any(|it| name.to_string_lossy().starts_with(it))
    });
    names.sort();
    let has_content = |path: &Path| match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => path.metadata().is_ok_and(|it| it.len() > 0),
    };
    let paths = names.iter().map(|name| directory.join(name));
    Ok(paths
        .filter(|it| has_content(it))
        .map(|it| it.display().to_string())
        .collect())
}
