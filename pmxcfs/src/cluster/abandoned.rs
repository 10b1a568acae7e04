//! The file that tells a daemon which locks and temporary files are from before its host booted.
//!
//! It is in the runtime directory, so the first daemon after a boot finds none, and writes it.

use std::{fs, io, path::Path};

use pmxcfs_core::{dcdb::commit::abandoned, memdb::Tree};

/// Name of the file in the runtime directory.
const ABANDONED_FILE: &str = "abandoned";

/// Returns the record. `tree`: the one with which this daemon starts.
pub(crate) fn abandoned_at_boot(runtime_dir: &Path, tree: &Tree) -> Vec<u8> {
    let path = runtime_dir.join(ABANDONED_FILE);
    let kept = fs::read(&path).or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            let record = abandoned::record(tree);
            fs::write(&path, &record).map(|()| record)
        }
        _ => Err(error),
    });
    // A lock that is kept for too long expires, so in doubt all count as held.
    kept.inspect_err(|error| tracing::warn!("cannot use '{}': {error}", path.display()))
        .unwrap_or_default()
}
