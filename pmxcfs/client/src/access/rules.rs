//! What follows from the access rules for a path. No rule applies to a file in the root.

use std::{fs, io, path::Path};

use bytes::Bytes;
use pmxcfs_core::{
    access_rules::{Grant, RuleSet, in_force},
    memdb::{Tree, components},
};

use super::modes::{dir_mode, file_mode};

/// The rules of a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(pub RuleSet);

impl Rules {
    /// Reads the rules of a mount: the last ones, while their file is missing or empty.
    ///
    /// # Errors
    /// If their file exists but cannot be read.
    pub fn read(mountpoint: &Path) -> io::Result<Self> {
        Ok(Self::parse(&Self::text(mountpoint)?))
    }

    /// The text that applies to a mount.
    ///
    /// # Errors
    /// If the file of the rules, or of the last ones, exists but cannot be read.
    pub fn text(mountpoint: &Path) -> io::Result<Bytes> {
        in_force(|path| read_or_empty(&mountpoint.join(path)))
    }

    /// The rules that apply in a tree.
    pub fn of(tree: &Tree) -> Self {
        Self(RuleSet::of(tree))
    }

    /// The rules in a text. A bad line closes the directories that it names.
    pub fn parse(text: &[u8]) -> Self {
        Self(RuleSet::parse(text))
    }

    /// The group and mode of a path. Everything that decides who may read asks this.
    pub fn grant(&self, path: &[u8], is_dir: bool) -> Grant<'_> {
        let mut parts = components(path);
        let top = parts.next().filter(|_| is_dir || parts.next().is_some());
        let top = top.and_then(|name| str::from_utf8(name).ok());
        let rule = top.and_then(|dir| self.0.get(dir));
        Grant {
            group: rule.map(|rule| &*rule.group),
            mode: match (rule, is_dir) {
                (Some(rule), true) => rule.dir_mode(),
                (Some(rule), false) => rule.mode,
                (None, true) => dir_mode(path, true),
                (None, false) => file_mode(path, true),
            },
        }
    }

    /// Whether only root can read a path of the tree. A name in the root is taken for a directory.
    #[must_use]
    pub fn is_private(&self, path: &[u8]) -> bool {
        self.grant(path, true).is_private()
    }
}

pub(super) fn read_or_empty(file: &Path) -> io::Result<Bytes> {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};
    match fs::read(file) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | IsADirectory) => {
            Ok(Bytes::new())
        }
        read => read.map(Bytes::from),
    }
}
