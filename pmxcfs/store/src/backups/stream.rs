//! Recognizes formats by their first bytes, and decompresses with all checks that a format has.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::{
    BlockDecodingStrategy, FrameDecoder,
    errors::{FrameDecoderError, ReadFrameHeaderError},
};

use super::{
    dump_start::plain_start,
    program::{PROGRAMS, Program},
    scratch::Scratch,
};
use crate::database::{error::too_large, raw::pages::MAGIC};

/// Most bytes that are read of a backup, after decompression: a full tree in hexadecimal, with room
/// to spare.
pub(super) const UNPACKED_MAX: u64 = 1 << 30;
/// Twice what `xz -9` needs.
const XZ_MEMORY_KIB: u32 = 130 << 10;
/// Size of a header in a tar archive.
pub(super) const BLOCK: usize = 512;
/// Most bytes that decide on the format: room for a greeting before a dump.
pub(super) const HEAD: usize = 16 << 10;
/// That of `zstd --long=31`. Memory is taken only for what a stream really holds.
const ZSTD_WINDOW_MAX: u64 = 1 << 31;
/// Most blocks of 128 KiB that are held for the window.
const ZSTD_BLOCKS_MAX: u64 = 4096;
/// A database has the statement that created its table in its first page, which is at most this large.
pub(super) const SCHEMA_WITHIN: usize = 1 << 16;
/// Formats that are not read, by their first bytes.
const OTHER_FORMATS: [(&[u8], &str); 6] = [
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive"),
    (b"Rar!\x1a\x07", "a RAR archive"),
    (b"07070", "a cpio archive"),
    (b"\xc7\x71", "a cpio archive"),
    (b"age-encryption.org/", "encrypted with age"),
    (b"-----BEGIN PGP MESSAGE", "encrypted with PGP"),
];

pub(super) type Stream = Box<dyn Read>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Database,
    Dump,
    Tar,
    Zip,
    /// One that is not read; what it is.
    Other(&'static str),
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
    Program(&'static Program),
}

/// The format of a stream, and the whole stream.
pub(super) fn recognize(mut stream: Stream) -> io::Result<(Format, Stream)> {
    let mut start = Vec::new();
    stream.by_ref().take(BLOCK as u64).read_to_end(&mut start)?;
    if format(&start) == Format::Unknown {
        let more = (HEAD - BLOCK) as u64;
        stream.by_ref().take(more).read_to_end(&mut start)?;
    }
    Ok((format(&start), Box::new(Cursor::new(start).chain(stream))))
}

pub(super) fn format(start: &[u8]) -> Format {
    let text = plain_start(start).trim_ascii_start().to_ascii_uppercase();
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
        [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] | [b'P', b'K', 7, 8, ..] => Format::Zip,
        _ if words.iter().any(|word| text.starts_with(word)) => Format::Dump,
        _ => {
            let other = OTHER_FORMATS.iter().find(|it| start.starts_with(it.0));
            let program = PROGRAMS.iter().find(|it| start.starts_with(it.magic));
            match (other, program) {
                (Some(other), _) => Format::Other(other.1),
                (_, Some(program)) => Format::Compressed(Compression::Program(program)),
                _ => Format::Unknown,
            }
        }
    }
}

/// Whether a file that starts like this is a database of pmxcfs or a dump of one, and not another program's.
pub(super) fn has_schema(content: &[u8]) -> bool {
    let start = content.get(..SCHEMA_WITHIN).unwrap_or(content);
    let start = match format(start.get(..HEAD).unwrap_or(start)) {
        Format::Database => start,
        Format::Dump => &plain_start(start),
        _ => return false,
    };
    let has = |text: &[u8]| start.windows(text.len()).any(|it| it == text);
    [&b"CREATE TABLE"[..], b"tree", b"inode INTEGER"].map(has) == [true; 3]
}

fn is_tar(start: &[u8]) -> bool {
    let Some(start) = start.get(..BLOCK) else {
        return false;
    };
    let header = tar::Header::from_byte_slice(start);
    let mut summed = header.clone();
    summed.set_cksum();
    header
        .cksum()
        .is_ok_and(|sum| summed.cksum().is_ok_and(|right| right == sum))
}

/// The checksum is verified when the end of the stream is read.
pub(super) fn decompress(
    stream: Stream,
    compression: Compression,
    scratch: &mut Scratch,
) -> io::Result<Stream> {
    let stream = BufReader::new(stream);
    let decoder: Stream = match compression {
        Compression::Gzip => Box::new(Parts {
            part: Some(GzDecoder::new(stream)),
            begin: GzDecoder::new,
            end: GzDecoder::into_inner,
        }),
        Compression::Bzip2 => Box::new(Parts {
            part: Some(BzDecoder::new(stream)),
            begin: BzDecoder::new,
            end: BzDecoder::into_inner,
        }),
        Compression::Xz => Box::new(XzReader::new_mem_limit(stream, true, XZ_MEMORY_KIB)),
        Compression::Zstd => Box::new(Zstd {
            stream,
            frame: FrameDecoder::new(),
        }),
        Compression::Program(program) => Box::new(program.run(stream, scratch)?),
    };
    Ok(limited(Box::new(Explained(decoder)), UNPACKED_MAX))
}

/// Compressed parts that follow each other.
struct Parts<D> {
    part: Option<D>,
    begin: fn(BufReader<Stream>) -> D,
    end: fn(D) -> BufReader<Stream>,
}

impl<D: Read> Read for Parts<D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(part) = self.part.as_mut().filter(|_| !buffer.is_empty()) {
            let read = part.read(buffer)?;
            if read > 0 {
                return Ok(read);
            }
            if let Some(mut rest) = self.part.take().map(self.end)
                && !is_at_end(&mut rest)?
            {
                self.part = Some((self.begin)(rest));
            }
        }
        Ok(0)
    }
}

/// Whether nothing is left but the zeros with which `tar` fills its last block.
fn is_at_end(stream: &mut BufReader<Stream>) -> io::Result<bool> {
    match stream.fill_buf()?.first().copied() {
        None => Ok(true),
        Some(0) if has_data(stream)? => Err(io::Error::other("data follows its end")),
        Some(byte) => Ok(byte == 0),
    }
}

/// Reads a stream to its end; whether there is more than zeros.
pub(super) fn has_data(stream: &mut dyn Read) -> io::Result<bool> {
    let (mut buffer, zeros, mut found) = (vec![0; 1 << 16], vec![0; 1 << 16], false);
    loop {
        match stream.read(&mut buffer)? {
            0 => return Ok(found),
            read => found |= buffer[..read] != zeros[..read],
        }
    }
}

pub(super) fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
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
        // One that is used again would take the memory for its whole window at once.
        self.frame = FrameDecoder::new();
        self.frame.set_max_window_size(ZSTD_WINDOW_MAX);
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
        let mut blocks = 0;
        while self.frame.can_collect() == 0 {
            if !self.frame.is_finished() {
                blocks += 1;
                if blocks > ZSTD_BLOCKS_MAX {
                    return Err(too_large("its zstd window needs", ZSTD_BLOCKS_MAX << 17));
                }
                let one = BlockDecodingStrategy::UptoBlocks(1);
                let decoded = self.frame.decode_blocks(&mut self.stream, one);
                decoded.map_err(io::Error::other)?;
                continue;
            }
            let stored = self.frame.get_checksum_from_data();
            if stored.is_some() && stored != self.frame.get_calculated_checksum() {
                return Err(io::Error::other("wrong checksum"));
            }
            if is_at_end(&mut self.stream)? {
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
