//! A cipher and a hash with their keys, which encrypt and authenticate datagrams.
//!
//! An encrypted datagram is `salt (16) | AES-CBC of the padded packet | HMAC of both`; a signed one
//! is `packet | HMAC of it`. The cipher key is the start of the key file, the HMAC key is the whole
//! file. The HMAC is verified before anything else is parsed.
//!
//! The salt is the initialization vector, and the padding is that of PKCS. The cipher key has 16, 24 or 32 bytes, and
//! the HMAC 16 (md5), 20 (sha1), 32, 48 or 64.

use std::fmt;

use aes::{Aes128, Aes192, Aes256};
use cbc::cipher::block_padding::NoPadding;
use cbc::cipher::consts::U16;
use cbc::cipher::{
    BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt as _, BlockModeEncrypt as _,
    BlockSizeUser, InnerIvInit as _,
};
use hmac::{Hmac, KeyInit};
use md5::Md5;
use rand_chacha::ChaCha12Rng;
use rand_core::Rng as _;
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha384, Sha512};

pub use crate::config::Cipher;

/// Minimum length of a key file.
pub(crate) const MIN_KEY_LEN: usize = 128;
/// Maximum length of a key file.
pub(crate) const MAX_KEY_LEN: usize = 4096;

const SALT_LEN: usize = 16;
const BLOCK_LEN: usize = 16;
/// Sizes below this are announcements of suites; real probes are larger.
pub(super) const ANNOUNCEMENTS: u16 = 512;

/// Hash for the HMAC that authenticates packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    /// No authentication.
    None,
    /// MD5, for old configurations.
    Md5,
    /// SHA-1, for old configurations.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

impl Hash {
    /// Parses the hash's name in the configuration file.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "none" => Self::None,
            "md5" => Self::Md5,
            "sha1" => Self::Sha1,
            "sha256" => Self::Sha256,
            "sha384" => Self::Sha384,
            "sha512" => Self::Sha512,
            _ => return None,
        })
    }
}

/// Why a key cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is too short.
    #[error(
        "key of {0} bytes is too short, minimum {MIN_KEY_LEN}: create one with corosync-keygen or pvecm keygen"
    )]
    TooShort(usize),
    /// The key is longer than peers support.
    #[error(
        "key of {0} bytes is too long, maximum {MAX_KEY_LEN}: create one with corosync-keygen or pvecm keygen"
    )]
    TooLong(usize),
    /// Encryption requires authentication.
    #[error("crypto_cipher requires crypto_hash with a value other than none")]
    CipherWithoutHash,
}

/// Identifies a suite by its algorithms and its key.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SuiteId([u8; 8]);

impl SuiteId {
    /// The size in a probe that announces this suite.
    pub(super) fn announcement(self) -> u16 {
        let Self([low, high, ..]) = self;
        u16::from_le_bytes([low, high]) % ANNOUNCEMENTS
    }
}

/// A cipher and a hash with their keys.
pub enum Suite {
    /// Packets are sent in the clear.
    Clear,
    /// Packets are signed, and also encrypted if there are cipher keys.
    Keyed(Box<Keyed>),
}

/// Keyed contexts of a [`Suite`].
pub struct Keyed {
    id: SuiteId,
    cipher: Option<Box<dyn Cbc>>,
    mac: Box<dyn Mac>,
}

/// A block cipher with its key, in CBC mode. The data must be whole blocks.
trait Cbc: Send + Sync {
    fn encrypt(&self, salt: &[u8; SALT_LEN], data: &mut [u8]) -> Result<(), SealError>;
    fn decrypt(&self, salt: &[u8; SALT_LEN], data: &mut [u8]) -> Option<()>;
}

impl<C> Cbc for C
where
    C: BlockCipherEncrypt + BlockCipherDecrypt + BlockSizeUser<BlockSize = U16> + Send + Sync,
{
    fn encrypt(&self, salt: &[u8; SALT_LEN], data: &mut [u8]) -> Result<(), SealError> {
        let len = data.len();
        let mode = cbc::Encryptor::inner_iv_init(self, salt.into());
        let sealed = mode.encrypt_padded::<NoPadding>(data, len);
        sealed.map(|_| ()).map_err(|_| SealError)
    }

    fn decrypt(&self, salt: &[u8; SALT_LEN], data: &mut [u8]) -> Option<()> {
        let mode = cbc::Decryptor::inner_iv_init(self, salt.into());
        mode.decrypt_padded::<NoPadding>(data).ok().map(|_| ())
    }
}

/// An HMAC with its key.
trait Mac: Send + Sync {
    fn len(&self) -> usize;
    fn append(&self, out: &mut Vec<u8>);
    /// In constant time.
    fn verify(&self, bytes: &[u8], tag: &[u8]) -> bool;
}

impl<M: hmac::Mac + Clone + Send + Sync> Mac for M {
    fn len(&self) -> usize {
        Self::output_size()
    }

    fn append(&self, out: &mut Vec<u8>) {
        let tag = self.clone().chain_update(&out[..]).finalize();
        out.extend_from_slice(&tag.into_bytes());
    }

    fn verify(&self, bytes: &[u8], tag: &[u8]) -> bool {
        self.clone().chain_update(bytes).verify_slice(tag).is_ok()
    }
}

impl fmt::Debug for Suite {
    /// Keys must not appear in debug output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clear => f.write_str("Clear"),
            Self::Keyed(keyed) => keyed.fmt(f),
        }
    }
}

impl fmt::Debug for Keyed {
    /// Keys must not appear in debug output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.cipher {
            Some(_) => "Sealed",
            None => "Signed",
        })
    }
}

impl Suite {
    /// Initializes the cipher and the hash. The key is ignored if both are off.
    ///
    /// # Errors
    /// If the key is too short or too long, or the combination of algorithms is not allowed.
    pub fn new(cipher: Cipher, hash: Hash, key: &[u8]) -> Result<Self, KeyError> {
        let mac = match hash {
            Hash::None if cipher == Cipher::None => return Ok(Self::Clear),
            Hash::None => return Err(KeyError::CipherWithoutHash),
            _ if key.len() < MIN_KEY_LEN => return Err(KeyError::TooShort(key.len())),
            _ if key.len() > MAX_KEY_LEN => return Err(KeyError::TooLong(key.len())),
            Hash::Md5 => keyed::<Hmac<Md5>>(key)?,
            Hash::Sha1 => keyed::<Hmac<Sha1>>(key)?,
            Hash::Sha256 => keyed::<Hmac<Sha256>>(key)?,
            Hash::Sha384 => keyed::<Hmac<Sha384>>(key)?,
            Hash::Sha512 => keyed::<Hmac<Sha512>>(key)?,
        };
        let digest = Sha256::new()
            .chain_update([cipher as u8, hash as u8])
            .chain_update(key)
            .finalize();
        let id = SuiteId(digest.first_chunk().copied().unwrap_or_default());
        let cipher = cipher_key(cipher, key)?;
        Ok(Self::Keyed(Box::new(Keyed { id, cipher, mac })))
    }

    /// Its identity.
    #[must_use]
    pub(crate) fn id(&self) -> SuiteId {
        match self {
            Self::Clear => SuiteId::default(),
            Self::Keyed(keyed) => keyed.id,
        }
    }

    pub(super) fn seal(
        &self,
        salts: &mut ChaCha12Rng,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SealError> {
        out.clear();
        match self {
            Self::Clear => {
                write(out);
                Ok(())
            }
            Self::Keyed(keyed) => {
                if keyed.cipher.is_some() {
                    out.resize(SALT_LEN, 0);
                }
                write(out);
                keyed.seal(salts, out)
            }
        }
    }

    /// Maximum length of a packet that fits in `room` bytes once sealed.
    pub(super) fn packet_room(&self, room: usize) -> usize {
        let Self::Keyed(keyed) = self else {
            return room;
        };
        let room = room.saturating_sub(keyed.mac.len());
        if keyed.cipher.is_none() {
            return room;
        }
        let blocks = room.saturating_sub(SALT_LEN) / BLOCK_LEN;
        (blocks * BLOCK_LEN).saturating_sub(1)
    }
}

fn keyed<M: hmac::Mac + KeyInit + Clone + Send + Sync + 'static>(
    key: &[u8],
) -> Result<Box<dyn Mac>, KeyError> {
    let mac = M::new_from_slice(key).map_err(|_| KeyError::TooShort(key.len()))?;
    Ok(Box::new(mac))
}

fn cipher_key(cipher: Cipher, key: &[u8]) -> Result<Option<Box<dyn Cbc>>, KeyError> {
    fn start<C: KeyInit>(key: &[u8]) -> Result<C, KeyError> {
        let start = key.get(..C::key_size()).map(C::new_from_slice);
        let cipher = start.and_then(Result::ok);
        cipher.ok_or(KeyError::TooShort(key.len()))
    }
    Ok(match cipher {
        Cipher::None => None,
        Cipher::Aes128 => Some(Box::new(start::<Aes128>(key)?)),
        Cipher::Aes192 => Some(Box::new(start::<Aes192>(key)?)),
        Cipher::Aes256 => Some(Box::new(start::<Aes256>(key)?)),
    })
}

impl Keyed {
    /// Encrypts and signs the data after the space for the salt in `out`.
    fn seal(&self, salts: &mut ChaCha12Rng, out: &mut Vec<u8>) -> Result<(), SealError> {
        if let Some(cipher) = &self.cipher {
            let padding = BLOCK_LEN - (out.len() - SALT_LEN) % BLOCK_LEN;
            let filler = u8::try_from(padding).map_err(|_| SealError)?;
            out.resize(out.len() + padding, filler);
            let (salt, packet) = out.split_first_chunk_mut::<SALT_LEN>().ok_or(SealError)?;
            salts.fill_bytes(salt);
            cipher.encrypt(salt, packet)?;
        }
        self.mac.append(out);
        Ok(())
    }

    /// Leaves the packet in `out` if the datagram is authentic.
    pub(super) fn open(&self, datagram: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let signed_len = datagram.len().checked_sub(self.mac.len())?;
        let (signed, tag) = datagram.split_at_checked(signed_len)?;
        if !self.mac.verify(signed, tag) {
            return None;
        }
        out.clear();
        let Some(cipher) = &self.cipher else {
            out.extend_from_slice(signed);
            return Some(());
        };
        let (salt, packet) = signed.split_first_chunk::<SALT_LEN>()?;
        out.extend_from_slice(packet);
        cipher.decrypt(salt, out)?;
        let padding = usize::from(*out.last()?);
        if padding == 0 || padding > BLOCK_LEN {
            return None;
        }
        let len = out.len().checked_sub(padding)?;
        out.truncate(len);
        Some(())
    }
}

/// The datagram cannot be sent: the cryptographic library failed, or the suite is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the datagram cannot be sealed")]
pub struct SealError;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::vectors::{text, unhex};

    #[test]
    fn captured_packets_open_and_seal_identically() {
        let packets: serde_json::Value = serde_json::from_str(&text("packets.json")).unwrap();
        let mut count = 0;
        for packet in packets.as_array().unwrap() {
            let Some(clear) = packet.get("clear") else {
                continue;
            };
            let field = |name: &str| packet[name].as_str().unwrap();
            let cipher = Cipher::from_name(field("cipher")).unwrap();
            let hash = Hash::from_name(field("hash")).unwrap();
            let suite = Suite::new(cipher, hash, &unhex(&text(field("key")))).unwrap();
            let (wire, clear) = (unhex(field("wire")), unhex(clear.as_str().unwrap()));
            let Suite::Keyed(keyed) = &suite else {
                panic!("not sealed");
            };
            let mut opened = Vec::new();
            keyed.open(&wire, &mut opened).unwrap();
            assert_eq!(opened, clear);
            // With the captured salt, sealing yields the captured bytes.
            let mut again = Vec::new();
            if let Some(cipher) = &keyed.cipher {
                let (salt, _) = wire.split_first_chunk::<SALT_LEN>().unwrap();
                let padding = BLOCK_LEN - clear.len() % BLOCK_LEN;
                let mut block = clear.clone();
                block.resize(clear.len() + padding, u8::try_from(padding).unwrap());
                cipher.encrypt(salt, &mut block).unwrap();
                again.extend_from_slice(salt);
                again.extend_from_slice(&block);
            } else {
                again.extend_from_slice(&clear);
            }
            keyed.mac.append(&mut again);
            assert_eq!(again, wire);
            count += 1;
        }
        assert_eq!(count, 8);
    }

    #[test]
    fn unusable_keys_are_rejected() {
        let new = |len| Suite::new(Cipher::Aes256, Hash::Sha256, &vec![1; len]).err();
        assert_eq!(new(127), Some(KeyError::TooShort(127)));
        assert_eq!(new(4097), Some(KeyError::TooLong(4097)));
        assert_eq!(new(128), None);
        assert_eq!(Cipher::from_name("aes512"), None);
        assert_eq!(Hash::from_name("crc"), None);
    }
}
