//! What a removed node may still use, and only the administrator can take from it.

use super::nodes::KeyState;
use super::ring_key;
use crate::cluster::conf::ClusterConf;
use crate::cluster::value::listed;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::keys::ssh::{self, REVOKE};

/// The closing words. `purged`: the lines that name the keys which the rotation revokes.
pub(super) fn text(
    host: &Host,
    conf: &ClusterConf,
    members: &[KeyState],
    purged: &[String],
) -> CommandResult<String> {
    let are_plain = conf.nodes().iter().all(|it| host.is_plain_node(&it.name));
    let mut lines = match are_plain {
        true => vec![
            "every other secret in /etc/pve, since the node knew all files: for example, the passwords and keys \
             of your services, and the keys of your own certificates or CA",
        ],
        false => vec![
            "root's password, which can fetch the new keys: change it on each node, then run this command again",
            "every other secret in /etc/pve, since the node knew all files: for example, storage keys, API \
             tokens, passwords in domains.cfg or sdn/ipams.cfg, the keys of your own certificates or CA, and \
             those of your services",
        ],
    };
    if conf.has_device() {
        lines.push("the key of the QDevice, which is valid until its server has a new CA");
    }
    if !ring_key::uses(conf, "crypto_cipher") {
        lines.push(
            "all new keys in /etc/pve, since the ring is not encrypted: set 'crypto_cipher' and \
             'crypto_hash' in corosync.conf, and run this command again",
        );
    }
    let mut text = format!(
        "only you can replace these, which a removed node may know too:\n- {}\nreload your own programs that \
         have loaded a certificate from /etc/pve",
        lines.join("\n- ")
    );
    let of_members = members.iter().flat_map(|it| it.root_keys.clone()).collect();
    let mut others = ssh::keys_of_others(host, &of_members)?;
    others.retain(|key, _| !purged.iter().any(|line| line.contains(key)));
    if !others.is_empty() && !are_plain {
        text += &format!(
            "\nwarning: these SSH keys belong to no member, and still log in as root: {}; {REVOKE}, and run \
             this command again if a removed node has it",
            listed(others.values())
        );
    }
    Ok(text)
}
