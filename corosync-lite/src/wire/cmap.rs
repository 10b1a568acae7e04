//! Messages of the configuration map, with which nodes exchange the versions of their
//! configurations.

use bytes::Bytes;

use super::fields::{decode_name, encode_name};
use super::{DecodeError, Put, Reader};

const FUNCTION_VALUES: u32 = 0;
const ALIGNMENT: usize = 8;

/// A message of this service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Why it was sent.
    pub reason: Reason,
    /// Keys and values.
    pub items: Vec<Item>,
}

/// Why values are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Part of a synchronization.
    Sync,
    /// The configuration version has changed.
    NewConfigVersion,
    /// Any other reason. Treated as a change.
    Other(u8),
}

/// One key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The name of the key.
    pub key: Bytes,
    /// The type of the value: 0 if the key is absent, 8 for u64.
    pub kind: u8,
    /// The value in its in-memory representation.
    pub value: Bytes,
}

impl Item {
    /// Type of an absent key.
    #[cfg(test)]
    pub(crate) const KIND_ABSENT: u8 = 0;
    /// Type of a `u64`.
    pub(crate) const KIND_U64: u8 = 8;

    /// The value, if it is a `u64`.
    #[must_use]
    pub(crate) fn as_u64(&self) -> Option<u64> {
        if self.kind != Self::KIND_U64 {
            return None;
        }
        Some(u64::from_le_bytes(self.value.as_ref().try_into().ok()?))
    }
}

impl Message {
    /// The function number for the header.
    pub(super) fn function(&self) -> u16 {
        0
    }

    pub(super) fn decode(
        function: u32,
        reader: &mut Reader<'_>,
        bytes: &Bytes,
    ) -> Result<Self, DecodeError> {
        if function != FUNCTION_VALUES {
            return Err(DecodeError::UnknownKind(function));
        }
        let reason = match reader.u8()? {
            0 => Reason::Sync,
            1 => Reason::NewConfigVersion,
            other => Reason::Other(other),
        };
        reader.skip(7)?;
        let count = reader.u8()?;
        reader.skip(7 + 16)?;
        let items = (0..count)
            .map(|_| Item::decode(reader, bytes))
            .collect::<Result<_, _>>()?;
        Ok(Self { reason, items })
    }

    /// Items beyond 255 are omitted.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let reason = match self.reason {
            Reason::Sync => 0,
            Reason::NewConfigVersion => 1,
            Reason::Other(other) => other,
        };
        let count = u8::try_from(self.items.len()).unwrap_or(u8::MAX);
        out.put_u8(reason);
        out.put_zeros(7);
        out.put_u8(count);
        out.put_zeros(7 + 16);
        for item in self.items.iter().take(usize::from(count)) {
            item.encode(out);
        }
    }
}

impl Item {
    fn decode(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, DecodeError> {
        let key = decode_name(reader, bytes)?;
        let kind = reader.u8()?;
        reader.skip(7)?;
        let len = usize::try_from(reader.u64()?)
            .map_err(|_| DecodeError::Malformed("length of a value"))?;
        let start = reader.position();
        reader.skip(len)?;
        let value = bytes.slice(start..start + len);
        reader.skip(padding(len))?;
        Ok(Self { key, kind, value })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode_name(&self.key, out);
        out.put_u8(self.kind);
        out.put_zeros(7);
        out.put_u64(u64::try_from(self.value.len()).unwrap_or(u64::MAX));
        out.put_bytes(&self.value);
        out.put_zeros(padding(self.value.len()));
    }
}

fn padding(len: usize) -> usize {
    len.next_multiple_of(ALIGNMENT) - len
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::exec;
    use super::super::test_values::{assert_round_trip, bytes};
    use super::*;

    fn item() -> impl Strategy<Value = Item> {
        (bytes(256), any::<u8>(), bytes(40)).prop_map(|(key, kind, value)| Item {
            key,
            kind,
            value,
        })
    }

    proptest! {
        #[test]
        fn encode_decode_round_trip(
            reason in prop_oneof![
                Just(Reason::Sync),
                Just(Reason::NewConfigVersion),
                (2..=u8::MAX).prop_map(Reason::Other),
            ],
            items in prop::collection::vec(item(), 0..4),
        ) {
            assert_round_trip(exec::Message::Cmap(Message { reason, items }));
        }
    }
}
