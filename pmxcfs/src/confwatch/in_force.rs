//! The configuration in force while the tree has none: the host's file.

use std::{fs, path::Path};

use bytes::Bytes;
use pmxcfs_core::{layout::CONF, memdb::Tree};

/// The host's configuration, if that of the tree was deleted while this node was in the cluster.
///
/// A node is separated in local mode, whose changes have no writer, and loses the host's file too.
pub(crate) fn deleted_in_cluster(tree: &Tree, host_file: &Path) -> Option<Bytes> {
    let is_deleted = tree.file(CONF.as_bytes()).is_none() && tree.root().writer != 0;
    is_deleted
        .then(|| fs::read(host_file).ok().map(Bytes::from))
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{apply_all, built, create, delete, stamp};

    fn conf(version: u32, note: &str) -> Bytes {
        Bytes::from(format!(
            "# {note}\ntotem {{\n version: 2\n cluster_name: c\n config_version: {version}\n \
             crypto_cipher: none\n crypto_hash: none\n}}\nquorum {{\n provider: corosync_votequorum\n}}\n\
             nodelist {{\n node {{\n name: n1\n nodeid: 1\n ring0_addr: 127.0.0.1\n }}\n}}\n"
        ))
    }

    #[test]
    fn deletion_in_local_mode_separates() {
        let host = tempfile::NamedTempFile::new().unwrap();
        fs::write(&host, conf(5, "")).unwrap();
        let deleted_by = |writer| {
            let mut tree = built(stamp(1, 0), &[create(CONF)]);
            assert_eq!(deleted_in_cluster(&tree, host.path()), None);
            apply_all(&mut tree, stamp(writer, 0), &[delete(CONF)]);
            deleted_in_cluster(&tree, host.path())
        };
        assert_eq!(deleted_by(2), Some(conf(5, "")));
        assert_eq!(deleted_by(0), None);
        fs::remove_file(&host).unwrap();
        assert_eq!(deleted_by(2), None);
    }
}
