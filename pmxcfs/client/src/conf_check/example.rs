//! Recognizes the `corosync.conf` that Debian's package `corosync` installs. Correcting it would be the wrong advice.

use corosync_client::config::Document;
use pmxcfs_core::confwatch::config_version;

/// What to do with the example at `path`.
#[must_use]
pub fn advice_on_example(path: &str) -> String {
    format!("move it away with 'systemctl stop corosync', then 'mv {path} /root/'")
}

/// Whether a file describes no cluster: it has no `config_version`, and a single node at a loopback address.
#[must_use]
pub fn is_example(text: &[u8]) -> bool {
    let Ok(document) = Document::parse(text) else {
        return false;
    };
    let lists = document.root().named("nodelist");
    let nodes = lists.flat_map(|list| list.named("node"));
    let addresses = Vec::from_iter(nodes.map(|node| node.value("ring0_addr")));
    addresses == [Some("127.0.0.1")] && config_version(text).is_none()
}
