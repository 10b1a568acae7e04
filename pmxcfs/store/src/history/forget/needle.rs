//! A Rabin-Karp search for a text of which only hashes are known. Free of I/O.
//!
//! A request stays in the tree until all nodes have seen it, so it has only the text's length and salted hashes. A
//! rolling hash picks the few places at which the digest is computed.

use std::fmt;

use sha2::{Digest as _, Sha256};

/// The length and salted hashes of a text, which identify it without revealing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Needle {
    len: usize,
    salt: u64,
    /// The top of the rolling hash. That hash is linear, so all of it would reveal a short text.
    filter: u16,
    digest: u128,
}

impl Needle {
    /// The needle for a text. The salt must be random.
    pub fn new(text: &[u8], salt: u64) -> Self {
        Self {
            len: text.len(),
            salt,
            filter: top(rolling(text, salt)),
            digest: digest(text, salt),
        }
    }

    /// Parses the output of `Display`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            len: words.next()?.parse().ok().filter(|len| *len > 0)?,
            salt: u64::from_str_radix(words.next()?, 16).ok()?,
            filter: u16::from_str_radix(words.next()?, 16).ok()?,
            digest: u128::from_str_radix(words.next()?, 16).ok()?,
        })
    }

    /// Whether it was made from this text.
    pub fn is(&self, text: &[u8]) -> bool {
        digest(text, self.salt) == self.digest
    }

    pub(super) fn is_in(&self, data: &[u8]) -> bool {
        let Some(first) = data.get(..self.len) else {
            return false;
        };
        let (base, mut hash) = (self.salt | 1, rolling(first, self.salt));
        // What the first byte of a window has been multiplied by.
        let weight = first.iter().fold(1_u64, |it, _| it.wrapping_mul(base));
        for (at, window) in data.windows(self.len).enumerate() {
            if top(hash) == self.filter && self.is(window) {
                return true;
            }
            let next = data.get(at + self.len).copied().unwrap_or(0);
            hash = hash.wrapping_sub(weight.wrapping_mul(window[0].into()));
            hash = hash.wrapping_add(next.into()).wrapping_mul(base);
        }
        false
    }
}

impl fmt::Display for Needle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            len,
            salt,
            filter,
            digest,
        } = self;
        write!(f, "{len} {salt:016x} {filter:04x} {digest:032x}")
    }
}

fn rolling(text: &[u8], salt: u64) -> u64 {
    let step = |hash: u64, byte: &u8| hash.wrapping_add((*byte).into()).wrapping_mul(salt | 1);
    text.iter().fold(0, step)
}

fn top(hash: u64) -> u16 {
    (hash >> 48) as u16
}

fn digest(text: &[u8], salt: u64) -> u128 {
    let digest = Sha256::new_with_prefix(salt.to_be_bytes())
        .chain_update(text)
        .finalize();
    u128::from_be_bytes(std::array::from_fn(|at| digest[at]))
}
