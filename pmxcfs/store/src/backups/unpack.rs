//! Turns the content of a backup into a database file, or into the members of an archive.

use std::{
    fs::{self, File},
    io::{self, BufReader},
    path::{Path, PathBuf},
};

use pmxcfs_client::files::sidecar;

use super::{
    dump_text,
    members::{self, Collector, Members},
    scratch::Scratch,
    stream::{Format, Stream, UNPACKED_MAX, decompress, invalid, limited, recognize},
    zip,
};
use crate::database::{dump, files::write_new};

/// Most bytes of a database that is unpacked, or that has to be searched for rows.
pub(super) const DATABASE_MAX: u64 = 512 << 20;
/// The reason that is given for a file that is no backup at all.
pub const UNKNOWN_FORMAT: &str = "it is neither a database, an SQL dump nor a tar or zip archive";
/// How often a backup may have been compressed.
const LAYERS_MAX: usize = 3;

pub(super) struct Archive {
    pub(super) members: Members,
    /// Why members are missing.
    pub(super) damage: Option<String>,
}

pub(super) enum Unpacked {
    /// A temporary file, and why it is not whole.
    Database(PathBuf, Option<String>),
    Archive(Archive),
}

pub(super) fn unpack(
    format: Format,
    stream: Stream,
    collector: &mut Collector<'_>,
) -> io::Result<Unpacked> {
    let stream = limited(Box::new(BufReader::new(stream)), UNPACKED_MAX);
    match unwrap(format, stream, collector.scratch)? {
        (Format::Database, stream) => {
            let database = collector.scratch.new_database()?;
            write_new(&database, &mut limited(stream, DATABASE_MAX))?;
            Ok(Unpacked::Database(database, None))
        }
        (Format::Dump, stream) => {
            let database = collector.scratch.new_database()?;
            let damage = dump::load(dump_text::statements(stream)?, &database)?;
            Ok(Unpacked::Database(database, damage))
        }
        (Format::Tar, stream) => {
            let damage = members::read(stream, collector);
            let members = collector.take();
            damage.map(|damage| Unpacked::Archive(Archive { members, damage }))
        }
        (Format::Zip, mut stream) => {
            // Its list of members is at its end.
            let copy = collector.scratch.new_file()?;
            write_new(&copy, &mut stream)?;
            let read = zip::read(File::open(&copy)?, collector);
            let (members, damage) = (collector.take(), None);
            fs::remove_file(copy)?;
            read.map(|()| Unpacked::Archive(Archive { members, damage }))
        }
        (Format::Other(what), _) => Err(invalid(format!(
            "it is {what}; unpack it first: only tar and zip archives are read"
        ))),
        (Format::Compressed(_) | Format::Unknown, _) => Err(invalid(UNKNOWN_FORMAT.to_owned())),
    }
}

/// Removes all compression from a stream.
pub(super) fn unwrap(
    mut format: Format,
    mut stream: Stream,
    scratch: &mut Scratch,
) -> io::Result<(Format, Stream)> {
    for _ in 0..LAYERS_MAX {
        if let Format::Compressed(compression) = format {
            (format, stream) = recognize(decompress(stream, compression, scratch)?)?;
        }
    }
    Ok((format, stream))
}

/// Writes a file that belongs to a database, such as its log, without compression.
pub(super) fn beside(
    database: &Path,
    suffix: &str,
    stream: Stream,
    scratch: &mut Scratch,
) -> io::Result<()> {
    let (format, stream) = recognize(stream)?;
    let mut stream = limited(unwrap(format, stream, scratch)?.1, DATABASE_MAX);
    write_new(&sidecar(database, suffix), &mut stream).map(drop)
}
