//! The digest of a service's files.

use anyhow::Result;
use sha2::{Digest as _, Sha256};

use crate::{memdb::split, merge::record::Version, tools::mount::Mount};

/// Differs if names or bytes at or below `top` differ. Times do not count.
pub(super) fn digest(mount: &Mount<'_>, top: &[u8]) -> Result<String> {
    let (mut hash, mut waiting) = (Sha256::new(), vec![top.to_vec()]);
    while let Some(path) = waiting.pop() {
        match mount.read(&path)? {
            Version::Absent => {}
            Version::Directory => {
                hash.update([&path[..], b"/\0"].concat());
                let mut paths = mount.list(&path)?;
                paths.retain(|path| !is_ignored(split(path).1));
                paths.sort();
                waiting.extend(paths);
            }
            Version::File(data) => {
                hash.update([&path[..], b"\0", &Sha256::digest(&data)].concat());
            }
        }
    }
    Ok(hash
        .finalize()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect())
}

/// Whether a name is Git's, or that of an editor's swap file, backup, lock or probe.
fn is_ignored(name: &[u8]) -> bool {
    matches!(
        name,
        b".git"
            | b"4913"
            | [.., b'~']
            | [b'.', .., b'.', b's', b'w', b'a'..=b'z']
            | [b'.', b'#', ..]
            | [b'#', .., b'#']
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_editors_are_ignored() {
        for name in [".git", "4913", "a~", ".a.swp", ".a.swo", ".#a", "#a#"] {
            assert!(is_ignored(name.as_bytes()), "{name}");
        }
        for name in ["a.conf", ".htpasswd", "a.git", "movie.swf", "#a", "~a"] {
            assert!(!is_ignored(name.as_bytes()), "{name}");
        }
    }
}
