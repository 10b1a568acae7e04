//! Fields that messages of several services have.

use bytes::Bytes;

use super::{DecodeError, NodeId, Put, Reader};

const SOURCE_LEN: usize = 16;
const NAME_CAPACITY: usize = 256;

/// The client connection from which a message originates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Source {
    /// The client's node.
    pub node: NodeId,
    /// The connection's number, meaningful only on that node.
    pub connection: u64,
}

impl Source {
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(reader.take(SOURCE_LEN)?);
        let node = reader.node()?;
        reader.skip(4)?;
        let connection = reader.u64()?;
        Ok(Self { node, connection })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.node.0);
        out.put_zeros(4);
        out.put_u64(self.connection);
    }
}

/// Reads a name of up to 256 bytes from its fixed-length field.
pub(super) fn decode_name(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let len = usize::from(reader.u16()?);
    reader.skip(6)?;
    fixed_field(reader, bytes, len, NAME_CAPACITY)
}

/// Writes a name of up to 256 bytes; longer ones are truncated.
pub(super) fn encode_name(name: &[u8], out: &mut Vec<u8>) {
    let name = name.get(..NAME_CAPACITY).unwrap_or(name);
    out.put_u16(u16::try_from(name.len()).unwrap_or(0));
    out.put_zeros(6);
    out.put_bytes(name);
    out.put_zeros(NAME_CAPACITY - name.len());
}

/// Reads a field of `capacity` bytes and returns the first `len`.
pub(super) fn fixed_field(
    reader: &mut Reader<'_>,
    bytes: &Bytes,
    len: usize,
    capacity: usize,
) -> Result<Bytes, DecodeError> {
    if len > capacity {
        return Err(DecodeError::Malformed("length of a name"));
    }
    let start = reader.position();
    reader.skip(capacity)?;
    Ok(bytes.slice(start..start + len))
}
