//! What pmxcfs reads from its disk: backups, damaged databases, the ledger, the history, and the rows
//! of a merge.
//!
//! Checksums are corrected, since few mutations would get past them.

use std::fs;
use std::io::Read as _;

use bytes::Bytes;
use pmxcfs::fuzzing;
use pmxcfs_core::dcdb::{LedgerEdit, LedgerRow, after_repair};
use pmxcfs_store::database::{DB_FILE, write_dump};

use super::input::{Fields, Step, join, join_all, shape, steps};
use super::seeds::vectors;

/// Mark, length and checksum in front of a record of the history.
const RECORD_HEAD: usize = 12;

fn vector(name: &str) -> Vec<u8> {
    fs::read(vectors(name)).expect(name)
}

/// Reads the database or backup among these files.
fn read(files: &[(&str, &[u8])]) -> u64 {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, content) in files.iter().filter(|(_, content)| !content.is_empty()) {
        fs::write(dir.path().join(name), content).expect(name);
    }
    let tree = fuzzing::backup(&dir.path().join(DB_FILE));
    let place = dir.path().display().to_string();
    let outcome = tree.map(|tree| "x".repeat(tree.entries().len()));
    shape(&outcome.map_err(|error| error.root_cause().to_string().replace(&place, "")))
}

/// A backup of any format.
pub(super) fn backup(input: &[u8]) -> u64 {
    let mut input = input.to_vec();
    let blocks = input.as_chunks_mut::<512>().0.iter_mut();
    for header in blocks.filter(|block| block[257..].starts_with(b"ustar")) {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    read(&[(DB_FILE, &input)])
}

/// A database, an export, and a dump with and without compression.
pub(super) fn backup_seeds() -> Vec<Vec<u8>> {
    let dir = tempfile::tempdir().expect("a directory");
    let (database, dump) = (vectors("backups/backup.db"), dir.path().join("dump"));
    write_dump(&database, &dump, dir.path()).expect("a dump");
    let (compressed, mut text) = (fs::read(dump).expect("a dump"), Vec::new());
    flate2::read::GzDecoder::new(&compressed[..])
        .read_to_end(&mut text)
        .expect("gzip");
    vec![
        vector("backups/backup.db"),
        vector("backups/export.tar"),
        text,
        compressed,
    ]
}

/// Damages the files that a killed daemon has left.
pub(super) fn database(input: &[u8]) -> u64 {
    let mut files = ["", "-wal"].map(|end| vector(&format!("config-db/released.db{end}")));
    let mut others = [Vec::new(), Vec::new()];
    for Step { op, bytes } in steps(input) {
        let (which, mut fields) = (usize::from(op % 2), Fields(&bytes));
        let file = &mut files[which];
        match op / 2 % 4 {
            0 => fields.patch(file),
            1 => {
                let at = fields.index(file.len());
                file[at..]
                    .iter_mut()
                    .zip(fields.rest())
                    .for_each(|(old, new)| *old = *new);
            }
            2 => file.truncate(fields.index(file.len())),
            _ => others[which] = bytes,
        }
    }
    read(&[
        (DB_FILE, &files[0]),
        ("config.db-wal", &files[1]),
        ("config.db-journal", &others[0]),
        (".config.db-state", &others[1]),
    ])
}

/// Damage to the start of each page, with and without the log.
pub(super) fn database_seeds() -> Vec<Vec<u8>> {
    let no_log = Step::new(5, [0, 0]);
    let journal =
        b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7\0\0\0\x01\0\0\0\0\0\0\0\x0e\0\0\x02\0\0\0\x04\0";
    let mut seeds = vec![
        join(&[Step::new(6, journal)]),
        join(&[Step::new(7, b"version 3\nlog 1\npage 1 2 3\n")]),
    ];
    for page in 0..14 {
        let damage = |op| Step::new(op, [4, 4 * page, 0xff]);
        seeds.push(join(&[damage(0), damage(1)]));
        seeds.push(join(&[damage(2), no_log.clone()]));
    }
    seeds
}

/// Rows of the ledger; the operation of a step is their kind.
pub(super) fn ledger(input: &[u8]) -> u64 {
    let row = |(number, step): (u64, Step)| LedgerRow {
        kind: step.op % 8,
        number,
        value: step.bytes.into(),
    };
    let rows: Vec<_> = (0..).zip(steps(input)).map(row).collect();
    shape(&after_repair(&pmxcfs_core::fuzzing::tree(), 1, &rows))
}

pub(super) fn ledger_seeds() -> Vec<Vec<u8>> {
    let edits = after_repair(&pmxcfs_core::fuzzing::tree(), 1, &[]).into_iter();
    let rows = edits.filter_map(|edit| match edit {
        LedgerEdit::Put(row) => Some(Step::new(row.kind, row.value)),
        _ => None,
    });
    vec![join(&rows.collect::<Vec<_>>())]
}

/// A segment of the history. Each step is a record; an even operation keeps its head valid.
pub(super) fn history(input: &[u8]) -> u64 {
    let mut segment = Vec::new();
    for Step { op, mut bytes } in steps(input) {
        if let (0, Some((head, body))) = (op % 2, bytes.split_at_mut_checked(RECORD_HEAD)) {
            let len = u32::try_from(body.len()).expect("a short step");
            head[4..8].copy_from_slice(&len.to_le_bytes());
            head[8..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        }
        segment.extend(bytes);
    }
    shape(&fuzzing::history(segment.into()))
}

pub(super) fn history_seeds() -> Vec<Vec<u8>> {
    vec![join_all(fuzzing::history_seeds())]
}

/// Messages from the history of another node. The checksums of the frames in them are corrected.
pub(super) fn history_exchange(input: &[u8]) -> u64 {
    let message = |Step { mut bytes, .. }| {
        for at in 0..bytes.len() {
            if let Some((head, rest)) = bytes[at..].split_first_chunk_mut::<RECORD_HEAD>()
                && let [0xf1, b'h', b'v', _, a, b, c, d, ..] = *head
                && let Some(body) = rest.get(..u32::from_le_bytes([a, b, c, d]) as usize)
            {
                head[8..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
            }
        }
        Bytes::from(bytes)
    };
    let messages = steps(input).into_iter().map(message).collect();
    shape(&fuzzing::history_exchange(messages))
}

pub(super) fn history_exchange_seeds() -> Vec<Vec<u8>> {
    vec![join_all(fuzzing::history_exchange_seeds())]
}

/// Offline changes. Each step is a row, which ends in its checksum.
pub(super) fn merge(input: &[u8]) -> u64 {
    let row = |Step { mut bytes, .. }| {
        if let Some((body, sum)) = bytes.split_last_chunk_mut() {
            *sum = crc32fast::hash(body).to_le_bytes();
        }
        Bytes::from(bytes)
    };
    shape(&pmxcfs_core::fuzzing::merge(
        steps(input).into_iter().map(row).collect(),
    ))
}

pub(super) fn merge_seeds() -> Vec<Vec<u8>> {
    vec![join_all(pmxcfs_core::fuzzing::merge_seeds())]
}
