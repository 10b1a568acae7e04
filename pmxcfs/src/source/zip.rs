//! Reads the members of a zip archive.

use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
};

use bzip2::read::BzDecoder;
use flate2::read::DeflateDecoder;
use jiff::{civil::DateTime, tz::TimeZone};
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive, time::ZipDateTimeKind};

use super::{
    members::{Body, Collector, Member, Members, plain},
    stream::{UNPACKED_MAX, invalid},
};
use crate::{memdb::printable, store::error::too_large};

/// Longest target of a symbolic link.
const TARGET_MAX: u64 = 4096;

/// Large files of a database are saved in the directory that `scratch` returns.
pub(super) fn read(
    file: File,
    scratch: &mut dyn FnMut() -> io::Result<PathBuf>,
) -> io::Result<Members> {
    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(damaged)?;
    let mut entries = archive.entries(&mut buffer);
    let (mut collector, mut total) = (Collector::new(scratch), 0_u64);
    while let Some(header) = entries.next_entry().map_err(damaged)? {
        let path = plain(header.file_path().as_bytes())?;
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
            CompressionMethod::BZIP2 => Box::new(BzDecoder::new(entry.reader())),
            other => return Err(refuse(&format!("compressed with the method {other}"))),
        };
        // The checksum is verified at the end.
        let mut content = entry.verifying_reader(decoder).take(size + 1);
        let body = if header.is_dir() {
            Ok(Body::Directory)
        } else if header.mode().is_symlink() && size <= TARGET_MAX {
            let mut target = Vec::new();
            content.read_to_end(&mut target).map(|_| Body::Link(target))
        } else {
            collector.file(&mut content, size, &path)
        };
        let member = Member {
            body: body.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => damaged(error),
                _ => error,
            })?,
            mode: header.mode().permissions(),
            mtime: seconds(&header.last_modified()).unwrap_or(0),
            has_group_of_mount: false,
        };
        collector.members.insert(path, member);
    }
    if collector.count != archive.entries_hint() {
        return Err(damaged("some members are missing"));
    }
    Ok(collector.members)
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
        "the zip archive is damaged or cut short ({error}); use another backup"
    ))
}
