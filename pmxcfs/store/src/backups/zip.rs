//! Reads the members of a zip archive.

use std::{
    fs::File,
    io::{self, Read},
};

use bzip2::read::BzDecoder;
use deflate64::Deflate64Decoder;
use flate2::read::DeflateDecoder;
use jiff::{civil::DateTime, tz::TimeZone};
use pmxcfs_core::memdb::printable;
use rawzip::{
    CompressionMethod, CreatorSystem, RECOMMENDED_BUFFER_SIZE, ZipArchive, ZipFileHeaderRecord,
    extra_fields::ExtraFieldId, time::ZipDateTimeKind,
};

use super::{
    members::{Access, ArchiveMember, Body, Collector, plain},
    stream::{UNPACKED_MAX, invalid},
};
use crate::database::error::too_large;

/// Longest target of a symbolic link.
const TARGET_MAX: u64 = 4096;

/// Extra fields of Info-ZIP: the name in UTF-8, and the owner.
const UNICODE_PATH: ExtraFieldId = ExtraFieldId::new(0x7075);
const OWNER: ExtraFieldId = ExtraFieldId::new(0x7875);

/// Whether a file that starts otherwise is a zip archive: one that extracts itself, or the last part
/// of a split one.
pub(super) fn has_prefix(file: File) -> bool {
    let size = file.metadata().map_or(0, |meta| meta.len());
    let archive = ZipArchive::from_file(file, &mut vec![0; RECOMMENDED_BUFFER_SIZE]);
    archive.is_ok_and(|archive| archive.end_offset() == size)
}

pub(super) fn read(file: File, collector: &mut Collector<'_>) -> io::Result<()> {
    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(damaged)?;
    let mut entries = archive.entries(&mut buffer);
    let (mut count, mut total) = (0, 0_u64);
    while let Some(header) = entries.next_entry().map_err(damaged)? {
        count += 1;
        let name = name(&header);
        let path = plain(&name)?;
        let size = header.uncompressed_size_hint();
        total = total.saturating_add(size);
        if total > UNPACKED_MAX {
            return Err(too_large("it holds", UNPACKED_MAX));
        }
        collector.begin(&path, &[])?;
        let refuse = |what: &str| {
            let path = printable(&path);
            invalid(format!(
                "'{path}' is {what}; unpack the archive, and pack it with tar"
            ))
        };
        let entry = archive.get_entry(header.wayfinder()).map_err(damaged)?;
        let decoder: Box<dyn Read> = match header.compression_method() {
            _ if header.flags().is_encrypted() => return Err(refuse("encrypted")),
            CompressionMethod::STORE => Box::new(entry.reader()),
            CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(entry.reader())),
            CompressionMethod::DEFLATE64 => Box::new(Deflate64Decoder::new(entry.reader())),
            CompressionMethod::BZIP2 => Box::new(BzDecoder::new(entry.reader())),
            other => return Err(refuse(&format!("compressed with the method {other}"))),
        };
        // The checksum is verified at the end.
        let mut content = entry.verifying_reader(decoder).take(size + 1);
        let body = if name.ends_with(b"/") {
            Ok(Body::Directory)
        } else if header.mode().is_symlink() && size <= TARGET_MAX {
            let mut target = Vec::new();
            content.read_to_end(&mut target).map(|_| Body::Link(target))
        } else {
            collector.file(&mut content, size, &path)
        };
        let member = ArchiveMember {
            body: body.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => damaged(error),
                _ => error,
            })?,
            access: access(&header),
            mtime: seconds(&header.last_modified()).unwrap_or(0),
            is_exported: false,
        };
        collector.members.insert(path, member);
    }
    if count != archive.entries_hint() {
        return Err(damaged("some members are missing"));
    }
    Ok(())
}

fn is_from_unix(header: &ZipFileHeaderRecord<'_>) -> bool {
    let system = header.version_made_by().creator_system();
    matches!(system, CreatorSystem::UNIX | CreatorSystem::MACOS)
}

fn extra<'a>(header: &'a ZipFileHeaderRecord<'_>, id: ExtraFieldId) -> Option<&'a [u8]> {
    let field = header.extra_fields().find(|field| field.0 == id);
    // Both fields start with their version.
    field?.1.strip_prefix(&[1])
}

fn name(header: &ZipFileHeaderRecord<'_>) -> Vec<u8> {
    let stored = header.file_path();
    let stored = stored.as_bytes();
    // The checksum shows that no program has renamed the member since.
    let checksum = crc32fast::hash(stored).to_le_bytes();
    let unicode = extra(header, UNICODE_PATH).and_then(|field| field.strip_prefix(&checksum));
    let mut name = unicode
        .filter(|it| !it.is_empty())
        .unwrap_or(stored)
        .to_vec();
    if !is_from_unix(header) {
        // Windows PowerShell separates directories like this, and no file has it in its name there.
        name.iter_mut()
            .filter(|byte| **byte == b'\\')
            .for_each(|byte| *byte = b'/');
    }
    name
}

fn access(header: &ZipFileHeaderRecord<'_>) -> Access {
    // Each ID follows its length.
    let group = extra(header, OWNER).and_then(|field| {
        let (user_len, rest) = field.split_first()?;
        let bytes = rest.get(usize::from(*user_len) + 1..)?.iter().rev();
        Some(bytes.fold(0, |id: u64, byte| id << 8 | u64::from(*byte)))
    });
    // Some libraries store no mode.
    let mode = Some(header.mode().permissions()).filter(|mode| *mode != 0);
    Access::new(mode.unwrap_or(0o777), b"", group)
}

fn seconds(time: &ZipDateTimeKind) -> Option<u32> {
    let zone = match time {
        ZipDateTimeKind::Utc(_) => TimeZone::UTC,
        ZipDateTimeKind::Local(_) => TimeZone::system(),
    };
    let parts = [
        time.month(),
        time.day(),
        time.hour(),
        time.minute(),
        time.second(),
    ];
    let [month, day, hour, minute, second] = parts.map(u8::cast_signed);
    let time = DateTime::new(
        time.year().cast_signed(),
        month,
        day,
        hour,
        minute,
        second,
        0,
    );
    let time = time.ok()?.to_zoned_datetime(zone).ok()?;
    u32::try_from(time.timestamp().as_second()).ok()
}

fn damaged(error: impl std::fmt::Display) -> io::Error {
    invalid(format!(
        "the zip archive is damaged or cut short ({error}); use another backup, or if it is split, \
         join its parts with 'zip -s 0'"
    ))
}
