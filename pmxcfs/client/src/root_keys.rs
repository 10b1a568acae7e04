//! Names the SSH keys that a restore lets in or locks out: those in one file of the tree log in as root on all nodes.

use pmxcfs_core::{layout::AUTHORIZED, memdb::Tree};

use crate::ssh_keys::{gained, lost};

/// The path in the tree of the keys that log in as root.
pub const PATH: &[u8] = AUTHORIZED.as_bytes();

/// A warning, if the `new` content of the file at `path` changes who can log in.
pub fn warning(path: &[u8], old: &[u8], new: &[u8]) -> Option<String> {
    if path != PATH {
        return None;
    }
    let lines = [
        gained(old, new).map(|keys| format!("warning: this lets SSH keys log in as root: {keys}")),
        lost(old, new)
            .map(|keys| format!("warning: this takes root's access away from SSH keys: {keys}")),
    ];
    lines
        .into_iter()
        .flatten()
        .reduce(|first, second| format!("{first}\n{second}"))
}

/// Prints the warning for a whole tree.
pub fn warn(old: &[u8], new: &Tree) {
    if let Some(line) = warning(PATH, old, &new.file(PATH).unwrap_or_default()) {
        eprintln!("{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_keys_are_named() {
        let key =
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
        let new = format!("no-pty {key} ann at home\n");
        let warned = |old: &str| warning(PATH, old.as_bytes(), new.as_bytes());
        let name = "SHA256:ZkAslGjFiUHdGf/WUL8rQvkib4PTvQatUV0OUQSncCA (ann at home)";
        assert!(warned(&format!("# {key}\n")).unwrap().ends_with(name));
        assert_eq!(warned(&format!("no-pty {key}")), None);
        let widened = format!("log in as root: {name} with fewer restrictions");
        assert!(
            warned(&format!("restrict {key}"))
                .unwrap()
                .ends_with(&widened)
        );
        assert!(warning(PATH, new.as_bytes(), b"").unwrap().ends_with(name));
        assert_eq!(warning(b"other", b"", new.as_bytes()), None);
    }
}
