//! Sets of public keys, and the lines of files that contain them.

use std::collections::BTreeSet;

pub(crate) use pmxcfs_client::ssh_keys::{
    Entry, Key, entries, exceeding, gained, lost, split_word,
};

/// Fingerprints of keys.
pub(crate) type Keys = BTreeSet<String>;

/// The keys in a text.
pub(crate) fn fingerprints(text: &[u8]) -> Keys {
    entries(text).map(|it| it.key.fingerprint()).collect()
}

/// Those of `keys` that a text has, with their comments, for a message.
pub(crate) fn named(text: &[u8], keys: &Keys) -> Option<String> {
    let mut left = keys.clone();
    let name = |entry: Entry<'_>| left.remove(&entry.key.fingerprint()).then(|| entry.name());
    let names: Vec<String> = entries(text).filter_map(name).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// The lines of a text, without their line breaks.
pub(crate) fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let text = text.strip_suffix(b"\n").unwrap_or(text);
    let text = (!text.is_empty()).then_some(text);
    text.into_iter()
        .flat_map(|text| text.split(|byte| *byte == b'\n'))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;

    use super::*;
    use crate::host::command::program;

    /// A line with a fake key.
    pub(crate) fn line(kind: &str, number: u8, comment: &str) -> String {
        let mut blob = u32::try_from(kind.len()).unwrap().to_be_bytes().to_vec();
        blob.extend(kind.as_bytes());
        blob.extend([0, 0, 0, 1, number]);
        format!("{kind} {} {comment}", STANDARD.encode(blob))
            .trim_end()
            .to_owned()
    }

    #[test]
    fn keys_are_parsed_with_options() {
        for kind in [
            "ssh-rsa",
            "ssh-ed25519",
            "ecdsa-sha2-nistp256",
            "sk-ssh-ed25519@openssh.com",
            "ssh-rsa-cert-v01@openssh.com",
        ] {
            let plain = line(kind, 1, "");
            let key = Entry::parse(plain.as_bytes()).unwrap().key;
            assert_eq!(key.text(), plain);
            let full = line(kind, 1, "root@n1 of the lab");
            assert_eq!(Entry::parse(full.as_bytes()).unwrap().key, key);
            for options in [
                "no-pty",
                r#"command="a b \"c d\" ssh-rsa AAAA",from="10.0.0.0/8""#,
                "from=\"*.lab,!x\",restrict",
            ] {
                let text = format!(" \t{options}  {full}\r");
                let entry = Entry::parse(text.as_bytes()).unwrap();
                assert_eq!(entry.options, options.as_bytes());
                assert_eq!(entry.key, key);
                assert_eq!(entry.comment, b"root@n1 of the lab");
            }
        }
    }

    #[test]
    fn other_lines_have_no_key() {
        let key = line("ssh-rsa", 1, "x");
        for text in [
            "",
            " ",
            "# comment",
            &format!("#{key}"),
            "ssh-rsa",
            "ssh-rsa AAAA",
            "ssh-rsa !!!! x",
            "ssh-dss AAAAB3NzaC1yc2E= another type inside",
            &key.replacen("ssh-rsa", "ssh-dss", 1),
            "\"",
            &format!("\"a {key}"),
        ] {
            assert_eq!(Entry::parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn lines_end_with_or_without_newline() {
        let all = |text: &'static str| lines(text.as_bytes()).collect::<Vec<_>>();
        assert_eq!(all(""), [b""; 0]);
        assert_eq!(all("\n"), [b""; 0]);
        assert_eq!(all("a"), [b"a"]);
        assert_eq!(all("a\n\nb\n"), [&b"a"[..], b"", b"b"]);
    }

    /// Generates a key; returns its path and its line.
    pub(crate) fn keygen(dir: &Path) -> (PathBuf, String) {
        let path = dir.join("key");
        let name = path.to_str().unwrap();
        let args = ["-q", "-t", "ed25519", "-N", "", "-C", "x", "-f", name];
        program("ssh-keygen", args).output().unwrap();
        let public = path.with_extension("pub");
        let line = fs::read_to_string(&public).unwrap();
        (public, line)
    }

    #[test]
    fn fingerprints_match_ssh_keygen() {
        let dir = tempfile::TempDir::new().unwrap();
        let (path, line) = keygen(dir.path());
        let shown = program("ssh-keygen", ["-l", "-f", path.to_str().unwrap()]);
        let shown = shown.output().unwrap();
        let key = Entry::parse(line.as_bytes()).unwrap().key;
        assert_eq!(shown.split(' ').nth(1), Some(&*key.fingerprint()));
    }

    proptest! {
        #[test]
        fn key_parse_never_panics(text: Vec<u8>) {
            for entry in entries(&text) {
                prop_assert!(!entry.key.text().is_empty());
            }
        }
    }
}
