//! A key of the status group and its value.
//!
//! # Layout
//!
//! Subtype 1 sets a key of the sending node: key (256 bytes, padded with NUL, at most 255 used), value (0 to 32768
//! bytes; an empty value deletes the key).
//!
//! A claim in the status group has the epoch of the synchronization, and the SHA-256 of the sender's STATE. If all
//! members have sent one, their keys follow in messages of subtype 0x8001: several payloads of subtype 1, each after
//! its u32 length.

use bytes::{BufMut, Bytes, BytesMut};

use super::{DecodeError, Reader, until_nul};

/// Message number of [`KvUpdate`] in the status group.
pub const SUBTYPE: u16 = 1;

/// Length of the key field, including its NUL.
pub const KEY_FIELD_LEN: usize = 256;

/// Sets a key of the sending node; an empty value removes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvUpdate {
    /// At most 255 bytes, without a NUL.
    pub key: Bytes,
    /// Opaque bytes.
    pub value: Bytes,
}

impl KvUpdate {
    /// Decodes an update. Bytes after the key's NUL in its field are ignored: some senders leave
    /// garbage there.
    ///
    /// # Errors
    ///
    /// If the key field is incomplete or has no NUL. Such a message is ignored.
    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let field = reader.take(KEY_FIELD_LEN)?;
        let key = until_nul(&field);
        if key.len() == KEY_FIELD_LEN {
            return Err(DecodeError::Malformed("status key is not terminated"));
        }
        Ok(Self {
            key,
            value: reader.rest(),
        })
    }

    /// Encodes the payload; a key of more than 255 bytes is truncated.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(KEY_FIELD_LEN + self.value.len());
        out.extend(self.key.iter().take(KEY_FIELD_LEN - 1));
        out.resize(KEY_FIELD_LEN, 0);
        out.put_slice(&self.value);
        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::vectors;

    fn captured(name: &str) -> Option<(KvUpdate, Bytes)> {
        let (subtype, payload) = vectors::normal(0, vectors::hex(name))?;
        (subtype == SUBTYPE).then(|| (KvUpdate::decode(payload.clone()).expect(name), payload))
    }

    /// Zeroes the bytes after the key, where the captured messages contain garbage.
    fn masked(payload: &Bytes, key_len: usize) -> Vec<u8> {
        let mut bytes = payload.to_vec();
        bytes[key_len..KEY_FIELD_LEN].fill(0);
        bytes
    }

    #[test]
    fn captured_updates_round_trip() {
        let mut hits = 0;
        for name in &vectors::names("kv-", ".hex") {
            if let Some((update, payload)) = captured(name) {
                assert_eq!(
                    update.encode(),
                    masked(&payload, update.key.len()),
                    "{name}"
                );
                hits += 1;
            }
        }
        assert_eq!(hits, 11);
    }

    #[test]
    fn captured_updates_have_known_fields() {
        for (name, key, value) in [
            ("kv-nodeip.hex", "nodeip", "10.77.0.2\0"),
            ("kv-update-json.hex", "services", "{\"json\":1}\n"),
            ("kv-delete.hex", "services", ""),
            ("kv-longkey.hex", &"K".repeat(255), "x"),
            ("kv-maxvalue.hex", "maxval", &"k".repeat(32768)),
        ] {
            let update = captured(name).unwrap().0;
            assert_eq!(update.key, key, "{name}");
            assert_eq!(update.value, value, "{name}");
        }
    }

    #[test]
    fn long_key_is_cut() {
        let update = KvUpdate {
            key: "K".repeat(300).into(),
            value: "x".into(),
        };
        let again = KvUpdate::decode(update.encode()).unwrap();
        assert_eq!((again.key.len(), again.value), (255, "x".into()));
    }

    #[test]
    fn unterminated_key_is_rejected() {
        assert!(KvUpdate::decode(vec![b'k'; 300].into()).is_err());
        assert!(KvUpdate::decode(vec![0; 255].into()).is_err());
    }

    proptest! {
        #[test]
        fn decode_inverts_encode(
            key in prop::collection::vec(1_u8.., 0..=255),
            value in prop::collection::vec(any::<u8>(), 0..90),
        ) {
            let update = KvUpdate { key: key.into(), value: value.into() };
            prop_assert_eq!(KvUpdate::decode(update.encode()), Ok(update));
        }

        #[test]
        fn decode_never_panics(bytes in prop::collection::vec(0_u8..4, 0..400)) {
            let bytes = Bytes::from(bytes);
            if let Ok(update) = KvUpdate::decode(bytes.clone()) {
                prop_assert_eq!(update.encode(), masked(&bytes, update.key.len()));
            }
        }
    }
}
