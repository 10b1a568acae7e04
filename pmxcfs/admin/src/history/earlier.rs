//! What a file has held, for the check that keeps replaced keys out.

use std::{cell::LazyCell, path::Path};

use bytes::Bytes;
use pmxcfs_client::mount::{Mount, USUAL};
use pmxcfs_store::history::Origin;

use super::reader::Reader;
use crate::database::Database;

/// Looks up the contents that a file has had in the past of a database's tree, oldest first. The history is opened only
/// when it is needed. One that cannot be read must not prevent a restore, so it counts as empty.
pub(crate) fn earlier_contents(database: Option<Database>) -> impl Fn(&[u8]) -> Vec<Bytes> {
    let reader = LazyCell::new(|| Reader::open(database?).ok());
    move |path| {
        let past = reader.as_ref().and_then(|it| it.of_file(path).ok());
        let lines = past.iter().filter_map(|it| it.timeline.lines.get(path));
        let versions = lines.flat_map(|line| &line.listed);
        let own = versions.filter(|it| it.origin == Origin::Own);
        Vec::from_iter(own.filter_map(|it| it.entry.record.event.content().cloned()))
    }
}

/// The database of a mount, if it is known.
pub(crate) fn database_of(mount: &Mount<'_>, named: Option<&Path>) -> Option<Database> {
    (named.is_some() || mount.at(b"") == Path::new(USUAL)).then(|| Database::new(named))
}
