//! Names the SSH keys that a restore lets in: those in one file of the tree log in as root on all nodes.

use std::{collections::BTreeMap, fs};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use sha2::{Digest as _, Sha256};

use super::Database;
use crate::memdb::{Tree, printable};

pub(super) const PATH: &[u8] = b"priv/authorized_keys";

/// A warning, if the file at `path` gains keys with its `new` content.
pub(super) fn warning(path: &[u8], old: &[u8], new: &[u8]) -> Option<String> {
    let mut gained = (path == PATH).then(|| keys(new))?;
    let old = keys(old);
    gained.retain(|key, _| !old.contains_key(key));
    let names = Vec::from_iter(gained.into_values()).join(", ");
    (!names.is_empty()).then(|| format!("warning: this lets SSH keys log in as root: {names}"))
}

/// Prints the warning for a whole tree.
pub(super) fn warn(old: &[u8], new: &Tree) {
    if let Some(line) = warning(PATH, old, &new.file(PATH).unwrap_or_default()) {
        eprintln!("{line}");
    }
}

/// The file in a database; if that is damaged, this host's copy of it.
pub(super) fn stored(database: &Database) -> Vec<u8> {
    match database.check() {
        Ok(report) => report.tree.file(PATH).unwrap_or_default().to_vec(),
        Err(_) if database.is_of_a_daemon() => {
            fs::read("/root/.ssh/authorized_keys").unwrap_or_default()
        }
        Err(_) => Vec::new(),
    }
}

/// The fingerprint and comment of each key.
fn keys(text: &[u8]) -> BTreeMap<Vec<u8>, String> {
    let key = |line: &[u8]| {
        let mut words = line
            .split(u8::is_ascii_whitespace)
            .filter(|it| !it.is_empty());
        // A key begins with the length of the name of its type.
        let key = words.find_map(|it| {
            STANDARD
                .decode(it)
                .ok()
                .filter(|it| it.starts_with(&[0; 3]))
        })?;
        let name = format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(&key)));
        Some(
            match printable(&words.collect::<Vec<_>>().join(&b' ')).as_str() {
                "" => (key, name),
                comment => (key, format!("{name} ({comment})")),
            },
        )
    };
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines
        .filter(|line| !line.starts_with(b"#"))
        .filter_map(key)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_keys_are_named() {
        let key =
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f";
        let new = format!("no-pty {key} ann at home\n");
        let warned = |old: &str| warning(PATH, old.as_bytes(), new.as_bytes());
        let name = "SHA256:ZkAslGjFiUHdGf/WUL8rQvkib4PTvQatUV0OUQSncCA (ann at home)";
        assert!(warned(&format!("# {key}\n")).unwrap().ends_with(name));
        assert_eq!(warned(key), None);
        assert_eq!(warning(b"other", b"", new.as_bytes()), None);
    }
}
