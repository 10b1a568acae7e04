//! Decompression of the messages of Corosync nodes with `knet_compression_model`.
//!
//! Each datagram names its model, so this does not depend on the local configuration: Corosync goes
//! on compressing after the key was removed, until it is restarted. This node never compresses.
//!
//! Invariant: the result has at most [`MAX_MESSAGE_LEN`] bytes, and no model works through much more
//! than that, whatever the headers in the data claim.

use std::io::Read;

use super::MAX_MESSAGE_LEN;

/// zstd allocates its window at once. For a whole message, it is no larger than the message.
const ZSTD_WINDOW_MAX: u64 = 1 << 20;

/// Decompresses a message. `None` if the model is unknown, the data is damaged, or the message is too
/// long.
pub(super) fn decompress(model: u8, data: &[u8]) -> Option<Vec<u8>> {
    match model {
        1 => from_stream(flate2::bufread::ZlibDecoder::new(data)),
        // lz4 and lz4hc
        2 | 3 => from_block(|out| lz4_flex::block::decompress_into(data, out).ok()),
        4 => from_block(|out| lzokay::decompress::decompress(data, out).ok()),
        // Its dictionary grows with the output.
        5 => from_stream(lzma_rust2::XzReader::new(data, false)),
        6 => from_stream(bzip2::bufread::BzDecoder::new(data)),
        7 => {
            let decoder = ruzstd::decoding::StreamingDecoder::new_with_max_window_size;
            from_stream(decoder(data, ZSTD_WINDOW_MAX).ok()?)
        }
        _ => None,
    }
}

fn from_stream(decoder: impl Read) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    let most = u64::try_from(MAX_MESSAGE_LEN).ok()?;
    decoder.take(most + 1).read_to_end(&mut out).ok()?;
    (out.len() <= MAX_MESSAGE_LEN).then_some(out)
}

fn from_block(decode: impl FnOnce(&mut [u8]) -> Option<usize>) -> Option<Vec<u8>> {
    let mut out = vec![0; MAX_MESSAGE_LEN];
    let len = decode(&mut out)?;
    // The ring keeps the message, so it must not keep the whole buffer.
    out.get(..len).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// `len` zeros in each model for which an encoder is at hand.
    fn zeros(len: usize) -> [(u8, Vec<u8>); 4] {
        let data = vec![0; len];
        let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        zlib.write_all(&data).unwrap();
        let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        bzip2.write_all(&data).unwrap();
        let mut lz4 = vec![0; 2 * len];
        let lz4_len = lz4_flex::block::compress_into(&data, &mut lz4).unwrap();
        lz4.truncate(lz4_len);
        let level = ruzstd::encoding::CompressionLevel::Fastest;
        [
            (1, zlib.finish().unwrap()),
            (2, lz4),
            (6, bzip2.finish().unwrap()),
            (7, ruzstd::encoding::compress_to_vec(data.as_slice(), level)),
        ]
    }

    #[test]
    fn length_is_bounded() {
        for (model, data) in zeros(MAX_MESSAGE_LEN) {
            let len = decompress(model, &data).map(|message| message.len());
            assert_eq!(len, Some(MAX_MESSAGE_LEN), "model {model}");
        }
        for (model, data) in zeros(MAX_MESSAGE_LEN + 1) {
            assert_eq!(decompress(model, &data), None, "model {model}");
        }
    }
}
