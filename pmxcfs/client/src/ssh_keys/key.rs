//! A public key, in the one encoding that `ssh-keygen` writes.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use sha2::{Digest as _, Sha256};

/// A part of a key that follows its type.
#[derive(Clone, Copy)]
enum Field {
    Bytes,
    /// sshd ignores leading zeros.
    Number,
    /// sshd ignores a final NUL.
    Text,
}

use Field::{Bytes, Number, Text};

/// Each type with the other names that sshd has for it, and its fields.
const TYPES: [(&str, &[&str], &[Field]); 8] = [
    (
        "ssh-rsa",
        &["rsa-sha2-256", "rsa-sha2-512", "rsa"],
        &[Number; 2],
    ),
    ("ssh-dss", &["dsa"], &[Number; 4]),
    ("ssh-ed25519", &["ed25519"], &[Bytes]),
    ("ecdsa-sha2-nistp256", &[], &[Text, Bytes]),
    ("ecdsa-sha2-nistp384", &[], &[Text, Bytes]),
    ("ecdsa-sha2-nistp521", &[], &[Text, Bytes]),
    (
        "sk-ssh-ed25519@openssh.com",
        &["ed25519-sk"],
        &[Bytes, Text],
    ),
    (
        "sk-ecdsa-sha2-nistp256@openssh.com",
        &["webauthn-sk-ecdsa-sha2-nistp256@openssh.com", "ecdsa-sk"],
        &[Text, Bytes, Text],
    ),
];

/// A public key in SSH's encoding, which includes its type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(Vec<u8>);

impl Key {
    /// Parses `TYPE BASE64`.
    #[must_use]
    pub fn parse(kind: &[u8], text: &[u8]) -> Option<Self> {
        // sshd's decoder skips these kinds of white space.
        let text = text
            .iter()
            .copied()
            .filter(|it| !b"\x0b\x0c\r".contains(it));
        let blob = STANDARD.decode(text.collect::<Vec<u8>>()).ok()?;
        let (inner, mut rest) = split_field(&blob)?;
        let (kind, fields) = usual_type(kind);
        if kind.is_empty() || usual_type(shortest(Text, inner)).0 != kind {
            return None;
        }
        let mut key = Vec::with_capacity(blob.len());
        push_field(&mut key, kind)?;
        for field in fields {
            let Some((value, after)) = split_field(rest) else {
                break;
            };
            push_field(&mut key, shortest(*field, value))?;
            rest = after;
        }
        key.extend(rest);
        Some(Self(key))
    }

    /// Whether its type is known, and it has exactly the fields of that.
    pub(super) fn is_whole(&self) -> bool {
        let (kind, rest) = split_field(&self.0).unwrap_or_default();
        let mut fields = usual_type(kind).1.iter();
        fields.try_fold(rest, |rest, _| Some(split_field(rest)?.1)) == Some(b"")
    }

    /// Formats the key as `TYPE BASE64`.
    #[must_use]
    pub fn text(&self) -> String {
        let (kind, _) = split_field(&self.0).unwrap_or_default();
        format!(
            "{} {}",
            String::from_utf8_lossy(kind),
            STANDARD.encode(&self.0)
        )
    }

    /// The fingerprint, as shown by `ssh-keygen -l`.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(&self.0)))
    }
}

/// The usual name of a type, and its fields if they are known.
fn usual_type(name: &[u8]) -> (&[u8], &'static [Field]) {
    let is_it = |other: &&str| other.as_bytes().eq_ignore_ascii_case(name);
    let mut types = TYPES.into_iter();
    let found = types.find(|(usual, others, _)| is_it(usual) || others.iter().any(is_it));
    found.map_or((name, &[]), |(usual, _, fields)| (usual.as_bytes(), fields))
}

fn shortest(field: Field, mut value: &[u8]) -> &[u8] {
    match field {
        Bytes => value,
        Text => value.strip_suffix(b"\0").unwrap_or(value),
        Number => {
            // A zero before a high bit is the sign.
            while let [0, rest @ ..] = value
                && rest.first().is_some_and(|next| *next < 0x80)
            {
                value = rest;
            }
            value
        }
    }
}

fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

fn push_field(key: &mut Vec<u8>, value: &[u8]) -> Option<()> {
    key.extend(u32::try_from(value.len()).ok()?.to_be_bytes());
    key.extend(value);
    Some(())
}
