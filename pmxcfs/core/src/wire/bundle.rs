//! Several payloads in one message. In a large ring, a message costs far more than its bytes.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{DecodeError, Reader, length_field, size_of_field};

/// Appends a payload to a bundle.
pub(crate) fn put(out: &mut BytesMut, payload: &[u8]) {
    out.put_u32_le(length_field(payload.len()));
    out.put_slice(payload);
}

pub(crate) fn decode(bundle: Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let (mut reader, mut payloads) = (Reader::new(bundle), Vec::new());
    while reader.remaining() > 0 {
        let len = size_of_field(reader.u32()?);
        payloads.push(reader.take(len)?);
    }
    Ok(payloads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_whole_or_rejected() {
        let mut out = BytesMut::new();
        put(&mut out, b"ab");
        put(&mut out, b"");
        let bundle = out.freeze();
        assert_eq!(bundle, b"\x02\0\0\0ab\0\0\0\0"[..]);
        assert_eq!(decode(bundle.clone()).unwrap(), ["ab", ""]);
        assert!(decode(bundle.slice(..5)).is_err() && decode(bundle.slice(..9)).is_err());
    }
}
