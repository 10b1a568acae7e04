//! Writes a long history of files, in the format that `history::record` and `history::edge` of `pmxcfs` describe.
//!
//! The changes have 2 KiB, and go to 2,000 guests over 60 days. The newest sixteenth is in segments of 256 KiB, as in a
//! full log just before it is pruned, and the rest in the large segments of version 0.1.3. The last segment, which
//! every question reads, is nearly empty.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use bytes::{Buf as _, BufMut as _};

/// Where a host has its log.
pub(crate) const DIRECTORY: &str = "/var/lib/pve-cluster/history";
/// The file whose history is asked for. It has so many versions in a log of any size.
pub(super) const WANTED: &str = "nodes/n1/qemu-server/100.conf";
pub(super) const VERSIONS: u64 = 20;
/// The other changes go to so many guests in turn.
const GUESTS: u64 = 2000;
const FIRST_GUEST: u64 = 10_000;
/// The version in which the past ends.
const LAST: u64 = 100_000_000;
/// The bytes of a file, about those of a change in the log, and those of a new segment.
const CONTENT: usize = 1900;
const CHANGE: u64 = 2048;
const SEGMENT: usize = 256 << 10;
/// The changes are spread over so many seconds.
const SPAN: u64 = 60 * 86_400;

/// SQL that prepares a tree for a past: its version leaves room for the changes, and the files are as the last of them
/// leave them. Otherwise a question would distrust the log, and read the whole tree.
pub(crate) fn tree_changes() -> String {
    let (_, wanted) = WANTED.rsplit_once('/').unwrap_or_default();
    let padding = "x".repeat(CONTENT);
    let set = |later: &str| {
        format!(
            "UPDATE tree SET version = {LAST} - ({later}),
                 data = CAST('#' || ({later}) || '{padding}' || char(10) AS BLOB)"
        )
    };
    format!(
        "UPDATE tree SET version = {LAST} WHERE inode = 0;
         {} WHERE name = '{wanted}';
         {} WHERE name LIKE '%.conf' AND name - {FIRST_GUEST} BETWEEN 0 AND {GUESTS} - 1;",
        set("0"),
        set(&format!("CAST(name AS INTEGER) - {FIRST_GUEST}")),
    )
}

/// What the change writes after which so many others follow.
fn content(later: u64) -> String {
    format!("#{later}{}\n", "x".repeat(CONTENT))
}

/// The limit under which a log of this size is nearly full, both in MB.
pub(crate) fn limit_above(size: u32) -> u32 {
    size + size / 16 + 1
}

/// The changes before the first state that a daemon has recorded.
pub(crate) struct Past {
    count: u64,
    /// That state, its version and its time.
    mark: u64,
    version: u64,
    time: u64,
}

impl Past {
    /// Changes of about `size` bytes that lead to the start of the log in a directory.
    pub(crate) fn before(dir: &Path, size: u64) -> Result<Self> {
        let files = fs::read_dir(dir)?.flatten().map(|file| file.path());
        let segments = files.filter(|path| path.extension().is_some_and(|it| it == "log"));
        let content = fs::read(segments.min().context("no history")?)?;
        let mut start = content.get(22..50).context("no edge in the history")?;
        let (version, _, mark) = (start.get_u64_le(), start.get_u64_le(), start.get_u64_le());
        Ok(Self {
            count: size / CHANGE,
            mark,
            version,
            time: start.get_u32_le().into(),
        })
    }

    /// The time of the change after which so many others follow.
    fn time(&self, later: u64) -> u64 {
        self.time - 1 - later * SPAN / self.count
    }

    /// The segments are as large as those of version 0.1.3, except for what a daemon adds before it joins them.
    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        let (mut segment, old) = (Vec::new(), usize::try_from(self.count * CHANGE / 8)?);
        for later in (0..self.count).rev() {
            self.change(later, &mut segment)?;
            let is_new = later < self.count / 16;
            if segment.len() >= if is_new { SEGMENT } else { old } || later == 0 {
                fs::write(dir.join(format!("{}.log", self.time(later))), &segment)?;
                segment.clear();
            }
        }
        Ok(())
    }

    fn change(&self, later: u64, out: &mut Vec<u8>) -> Result<()> {
        let (version, time) = (self.version - later, u32::try_from(self.time(later))?);
        let path = match later % (self.count / VERSIONS + 1) {
            0 => WANTED.to_owned(),
            _ => format!("nodes/n1/qemu-server/{}.conf", FIRST_GUEST + later % GUESTS),
        };
        // It is part of an edge, and root has made it on node 1.
        let is_new = later + GUESTS >= self.count && path != WANTED;
        let mut record = vec![16 | 4 | u8::from(is_new) << 3];
        record.put_u64_le(version);
        for number in [time, 1, 0] {
            record.put_u32_le(number);
        }
        for text in ["qm", &path] {
            record.put_u32_le(text.len().try_into()?);
            record.put_slice(text.as_bytes());
        }
        record.put_slice(content(later).as_bytes());
        put_frame(b'1', &record, out)?;
        // Like hashes, the states are in no order.
        let mark = |later: u64| self.mark ^ later.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut edge = vec![0, 0];
        for it in [version - 1, version, mark(later + 1), mark(later)] {
            edge.put_u64_le(it);
        }
        for number in [time, time, 0, 1] {
            edge.put_u32_le(number);
        }
        edge.put_u64_le(version);
        put_frame(b'2', &edge, out)
    }
}

fn put_frame(kind: u8, payload: &[u8], out: &mut Vec<u8>) -> Result<()> {
    out.put_slice(&[0xf1, b'h', b'v', kind]);
    out.put_u32_le(payload.len().try_into()?);
    out.put_u32_le(crc32fast::hash(payload));
    out.put_slice(payload);
    Ok(())
}
