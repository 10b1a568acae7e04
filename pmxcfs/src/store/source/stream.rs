//! Recognizes formats by their first bytes, and decompresses with all checks that a format has.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::{
    BlockDecodingStrategy, FrameDecoder,
    errors::{FrameDecoderError, ReadFrameHeaderError},
};

use crate::store::{dump::BYTE_ORDER_MARK, error::too_large, raw::pages::MAGIC};

/// Most bytes that are read of a backup, after decompression: a full tree in hexadecimal, with room
/// to spare.
pub(super) const UNPACKED_MAX: u64 = 1 << 30;
/// Twice what `xz -9` needs.
const XZ_MEMORY_KIB: u32 = 130 << 10;
/// Size of a header in a tar archive.
const BLOCK: usize = 512;

pub(super) type Stream = Box<dyn Read>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Database,
    Dump,
    Tar,
    Compressed(Compression),
    /// Possibly a database whose first page is damaged.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
    Xz,
    Bzip2,
}

/// The format of a stream, and the whole stream.
pub(super) fn recognize(mut stream: Stream) -> io::Result<(Format, Stream)> {
    let mut start = Vec::new();
    stream.by_ref().take(BLOCK as u64).read_to_end(&mut start)?;
    Ok((format(&start), Box::new(Cursor::new(start).chain(stream))))
}

fn format(start: &[u8]) -> Format {
    let text = start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(start);
    let text = text.trim_ascii_start().to_ascii_uppercase();
    let words = [&b"PRAGMA "[..], b"BEGIN", b"CREATE TABLE", b"--", b"/*"];
    match start {
        _ if start.starts_with(MAGIC) => Format::Database,
        // An archive starts with the name of a file, which can look like anything.
        _ if is_tar(start) => Format::Tar,
        [0x1f, 0x8b, ..] => Format::Compressed(Compression::Gzip),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Format::Compressed(Compression::Zstd)
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Format::Compressed(Compression::Xz),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Format::Compressed(Compression::Bzip2),
        _ if words.iter().any(|word| text.starts_with(word)) => Format::Dump,
        _ => Format::Unknown,
    }
}

fn is_tar(start: &[u8]) -> bool {
    if start.len() < BLOCK {
        return false;
    }
    let header = tar::Header::from_byte_slice(start);
    let mut summed = header.clone();
    summed.set_cksum();
    header
        .cksum()
        .is_ok_and(|sum| summed.cksum().is_ok_and(|right| right == sum))
}

/// The checksum is verified when the end of the stream is read.
pub(super) fn decompress(stream: Stream, compression: Compression) -> Stream {
    let stream = BufReader::new(stream);
    let decoder: Stream = match compression {
        Compression::Gzip => Box::new(MultiGzDecoder::new(stream)),
        Compression::Bzip2 => Box::new(MultiBzDecoder::new(stream)),
        Compression::Xz => Box::new(XzReader::new_mem_limit(stream, true, XZ_MEMORY_KIB)),
        Compression::Zstd => Box::new(Zstd {
            stream,
            frame: FrameDecoder::new(),
        }),
    };
    limited(Box::new(Explained(decoder)), UNPACKED_MAX)
}

/// Says what the error of a decoder means.
struct Explained(Stream);

impl Read for Explained {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            _ if error.raw_os_error().is_some() => error,
            io::ErrorKind::FileTooLarge => error,
            _ => io::Error::other(format!(
                "its compressed data is damaged or cut short ({error}); use another backup"
            )),
        })
    }
}

/// All frames of a Zstandard stream. The reader of the library stops after the first, and ignores its
/// checksum.
struct Zstd {
    stream: BufReader<Stream>,
    frame: FrameDecoder,
}

impl Zstd {
    fn next_frame(&mut self) -> io::Result<()> {
        match self.frame.reset(&mut self.stream) {
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length,
                ..
            })) => {
                let mut skipped = self.stream.by_ref().take(length.into());
                io::copy(&mut skipped, &mut io::sink())?;
                match skipped.limit() {
                    0 => Ok(()),
                    _ => Err(io::ErrorKind::UnexpectedEof.into()),
                }
            }
            begun => begun.map_err(io::Error::other),
        }
    }
}

impl Read for Zstd {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            if !self.frame.is_finished() {
                let one = BlockDecodingStrategy::UptoBlocks(1);
                let decoded = self.frame.decode_blocks(&mut self.stream, one);
                decoded.map_err(io::Error::other)?;
                continue;
            }
            let stored = self.frame.get_checksum_from_data();
            if stored.is_some() && stored != self.frame.get_calculated_checksum() {
                return Err(io::Error::other("wrong checksum"));
            }
            if self.stream.fill_buf()?.is_empty() {
                return Ok(0);
            }
            self.next_frame()?;
        }
        self.frame.read(buffer)
    }
}

/// A stream that fails after `most` bytes.
pub(super) fn limited(stream: Stream, most: u64) -> Stream {
    Box::new(Limited {
        stream: stream.take(most + 1),
        most,
    })
}

struct Limited {
    stream: io::Take<Stream>,
    most: u64,
}

impl Read for Limited {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(buffer)?;
        match self.stream.limit() {
            0 => Err(too_large("it holds", self.most)),
            _ => Ok(read),
        }
    }
}
