//! Index and checksum of a tree, for comparison between nodes.

use std::sync::Arc;

use super::{
    entry::{Content, Digest, Inode, TreeEntry, TreeHasher},
    tree::Tree,
};

impl Tree {
    /// Highest inode in the tree, 0 if it is empty.
    #[must_use]
    pub(crate) fn last_inode(&self) -> Inode {
        self.entries
            .get_max()
            .map_or(Inode::ROOT, |(inode, _)| *inode)
    }

    /// Inode and digest of every entry, ascending, starting with the root.
    pub(crate) fn digests(&self) -> impl Iterator<Item = (Inode, Digest)> + '_ {
        let root = (Inode::ROOT, self.root_entry().digest());
        std::iter::once(root).chain(self.entries.iter().map(|(inode, e)| (*inode, e.digest())))
    }

    /// Checksum of the whole tree.
    #[must_use]
    pub fn checksum(&self) -> Digest {
        let mut hasher = TreeHasher::default();
        hasher.entry(&self.root_entry());
        for (_, entry) in &self.entries {
            hasher.entry(entry);
        }
        hasher.finish()
    }

    /// Fills sparse files with the zero bytes that readers see in them.
    ///
    /// The node whose tree wins a tie calls this before it describes its tree: the transfer then
    /// repairs members that never allocated the bytes. Returns the changed entries.
    pub(crate) fn fill_sparse(&mut self) -> Vec<Arc<TreeEntry>> {
        let sparse: Vec<_> = self
            .entries
            .values()
            .filter(|entry| matches!(entry.content, Content::Sparse(_)))
            .map(Arc::clone)
            .collect();
        let fill = |entry: Arc<TreeEntry>| {
            self.put(TreeEntry::new(
                entry.inode,
                entry.parent,
                entry.version,
                entry.writer,
                entry.mtime,
                Arc::clone(&entry.name),
                Content::File(entry.data()),
            ))
        };
        sparse.into_iter().map(fill).collect()
    }
}
