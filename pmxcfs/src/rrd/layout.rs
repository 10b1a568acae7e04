//! Which file a sample belongs to, and what such a file contains.
//!
//! Proxmox VE 8 and 9 store the same sources in the same order; version 9 has more of them and
//! keeps them longer. Each release reads only its own files, but nodes of both send samples.

use std::process::Command;

/// Seconds between two rows of the finest archive.
pub(crate) const STEP: u64 = 60;

/// The release of Proxmox VE whose files are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generation {
    /// `pve2-node`, `pve2-vm`, `pve2-storage`.
    Eight,
    /// `pve-node-9.0`, `pve-vm-9.0`, `pve-storage-9.0`.
    Nine,
}

impl Generation {
    /// Asks dpkg for the installed release of Proxmox VE: its package `pve-cluster` has the same
    /// major version. Without it, the newest one.
    #[must_use]
    pub(crate) fn of_host() -> Self {
        let query = Command::new("dpkg-query")
            .args(["--show", "--showformat=${Version}", "pve-cluster"])
            .output();
        query.map_or(Self::Nine, |query| Self::of_version(&query.stdout))
    }

    fn of_version(version: &[u8]) -> Self {
        match version {
            [b'1'..=b'8', b'.', ..] => Self::Eight,
            _ => Self::Nine,
        }
    }

    /// Permissions of the directories.
    pub(super) fn directory_mode(self) -> u32 {
        match self {
            Self::Eight => 0o755,
            Self::Nine => 0o750,
        }
    }

    /// Steps per row and number of rows of each archive.
    fn archives(self) -> &'static [(u32, u32)] {
        match self {
            Self::Eight => &[(1, 70), (30, 70), (180, 70), (720, 70), (10_080, 70)],
            Self::Nine => &[(1, 1440), (30, 1440), (360, 1440), (10_080, 570)],
        }
    }
}

/// What a sample describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Node,
    Guest,
    Storage,
}

impl Subject {
    pub(super) const ALL: [Self; 3] = [Self::Node, Self::Guest, Self::Storage];

    /// From the first part of a key. New releases append the version; the columns that are known
    /// here keep their places.
    fn of_kind(kind: &str) -> Option<Self> {
        match kind {
            "pve2-node" => Some(Self::Node),
            "pve2.3-vm" => Some(Self::Guest),
            "pve2-storage" => Some(Self::Storage),
            _ if kind.starts_with("pve-node-") => Some(Self::Node),
            _ if kind.starts_with("pve-vm-") => Some(Self::Guest),
            _ if kind.starts_with("pve-storage-") => Some(Self::Storage),
            _ => None,
        }
    }

    pub(super) fn directory(self, generation: Generation) -> &'static str {
        match (generation, self) {
            (Generation::Eight, Self::Node) => "pve2-node",
            (Generation::Eight, Self::Guest) => "pve2-vm",
            (Generation::Eight, Self::Storage) => "pve2-storage",
            (Generation::Nine, Self::Node) => "pve-node-9.0",
            (Generation::Nine, Self::Guest) => "pve-vm-9.0",
            (Generation::Nine, Self::Storage) => "pve-storage-9.0",
        }
    }

    /// Number of columns before the time. They describe the moment and are not archived.
    fn columns_before_time(self) -> usize {
        match self {
            Self::Node => 2,
            Self::Guest => 4,
            Self::Storage => 0,
        }
    }

    fn sources(self, generation: Generation) -> &'static [&'static str] {
        let (all, in_eight) = match self {
            Self::Node => (NODE_SOURCES, 12),
            Self::Guest => (GUEST_SOURCES, 10),
            Self::Storage => (STORAGE_SOURCES, 2),
        };
        match generation {
            Generation::Eight => &all[..in_eight],
            Generation::Nine => all,
        }
    }

    /// The definition of a new file, as for `rrdtool create`.
    pub(super) fn definition(self, generation: Generation) -> Vec<String> {
        let sources = self.sources(generation).iter().map(|source| {
            let kind = if is_counter(source) {
                "DERIVE"
            } else {
                "GAUGE"
            };
            format!("DS:{source}:{kind}:120:0:U")
        });
        let archives = ["AVERAGE", "MAX"].into_iter().flat_map(|function| {
            let archives = generation.archives().iter();
            archives.map(move |(steps, rows)| format!("RRA:{function}:0.5:{steps}:{rows}"))
        });
        sources.chain(archives).collect()
    }
}

const NODE_SOURCES: &[&str] = &[
    "loadavg",
    "maxcpu",
    "cpu",
    "iowait",
    "memtotal",
    "memused",
    "swaptotal",
    "swapused",
    "roottotal",
    "rootused",
    "netin",
    "netout",
    "memavailable",
    "arcsize",
    "pressurecpusome",
    "pressureiosome",
    "pressureiofull",
    "pressurememorysome",
    "pressurememoryfull",
];

const GUEST_SOURCES: &[&str] = &[
    "maxcpu",
    "cpu",
    "maxmem",
    "mem",
    "maxdisk",
    "disk",
    "netin",
    "netout",
    "diskread",
    "diskwrite",
    "memhost",
    "pressurecpusome",
    "pressurecpufull",
    "pressureiosome",
    "pressureiofull",
    "pressurememorysome",
    "pressurememoryfull",
];

const STORAGE_SOURCES: &[&str] = &["total", "used"];

/// Whether a source counts bytes since the start, so that its archives hold the rate.
fn is_counter(source: &str) -> bool {
    matches!(source, "netin" | "netout" | "diskread" | "diskwrite")
}

/// A sample as it is archived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) subject: Subject,
    /// Path of the file, relative to the directory of all of them.
    pub(super) file: String,
    /// Seconds since 1970.
    pub(super) time: u64,
    /// Time and readings as for `rrdtool update`.
    pub(super) update: String,
}

impl Sample {
    /// Reads a key without `rrd/`, and its line. Returns `None` if this is not a sample of a node,
    /// guest or storage.
    ///
    /// Both come from the network. A name stays in its directory, and an update has nothing but
    /// numbers: one that librrd rejects would take along those that `rrdcached` writes with it.
    pub(super) fn parse(generation: Generation, key: &[u8], line: &[u8]) -> Option<Self> {
        let (kind, id) = str::from_utf8(key).ok()?.split_once('/')?;
        let subject = Subject::of_kind(kind)?;
        let is_valid = match subject {
            Subject::Node | Subject::Guest => is_name(id),
            Subject::Storage => id
                .split_once('/')
                .is_some_and(|(node, storage)| is_name(node) && is_name(storage)),
        };
        if !is_valid {
            return None;
        }
        let mut columns = str::from_utf8(line)
            .ok()?
            .split(':')
            .skip(subject.columns_before_time());
        let time = columns.next()?.parse().ok()?;
        let mut update = format!("{time}");
        for source in subject.sources(generation) {
            update.push(':');
            let reading = columns.next().filter(|text| is_reading(source, text));
            update.push_str(reading.unwrap_or("U"));
        }
        Some(Self {
            subject,
            file: format!("{}/{id}", subject.directory(generation)),
            time,
            update,
        })
    }
}

/// Whether this can be the name of a node or storage, or a VMID.
fn is_name(name: &str) -> bool {
    let mut letters = name.bytes();
    letters
        .next()
        .is_some_and(|first| first.is_ascii_alphanumeric())
        && letters.all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Whether librrd accepts this number for a source.
fn is_reading(source: &str, text: &str) -> bool {
    if is_counter(source) {
        let digits = text.strip_prefix('-').unwrap_or(text);
        return !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    }
    text.parse().is_ok_and(f64::is_finite)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Generation::{Eight, Nine};

    fn parsed(generation: Generation, key: &str, line: &str) -> Option<[String; 2]> {
        let sample = Sample::parse(generation, key.as_bytes(), line.as_bytes())?;
        assert!(sample.update.starts_with(&sample.time.to_string()));
        Some([sample.file, sample.update])
    }

    const NODE_8: &str = "3600:c:1795298798:0.5:4:0.1:0.01:1000:500:10:1:2000:200:50:60";
    const GUEST_8: &str = "60:vm100:running:0:1795298798:4:0.1:1000:500:2000:20:5:6:7:8";
    /// What is stored of these.
    const NODE_UPDATE: &str = "1795298798:0.5:4:0.1:0.01:1000:500:10:1:2000:200:50:60";
    const GUEST_UPDATE: &str = "1795298798:4:0.1:1000:500:2000:20:5:6:7:8";

    #[test]
    fn old_samples_are_padded_for_nine() {
        let [file, update] = parsed(Nine, "pve2-node/n2", NODE_8).unwrap();
        assert_eq!(file, "pve-node-9.0/n2");
        assert_eq!(update, format!("{NODE_UPDATE}:U:U:U:U:U:U:U"));
        let [file, update] = parsed(Nine, "pve2.3-vm/100", GUEST_8).unwrap();
        assert_eq!(file, "pve-vm-9.0/100");
        assert_eq!(update, format!("{GUEST_UPDATE}:U:U:U:U:U:U:U"));
        let [file, update] =
            parsed(Nine, "pve2-storage/n2/local", "1795298798:100000:50000").unwrap();
        assert_eq!(file, "pve-storage-9.0/n2/local");
        assert_eq!(update, "1795298798:100000:50000");
    }

    #[test]
    fn newer_samples_are_cut_for_eight() {
        for kind in ["pve-node-9.0", "pve-node-10.2"] {
            let line = format!("{NODE_8}:400:0:0:0:0:0:0");
            let node = parsed(Eight, &format!("{kind}/n2"), &line).unwrap();
            assert_eq!(node, ["pve2-node/n2", NODE_UPDATE]);
        }
        let line = format!("{GUEST_8}:510:0:0:0:0:0:0");
        let guest = parsed(Eight, "pve-vm-9.0/100", &line);
        assert_eq!(guest, parsed(Eight, "pve2.3-vm/100", GUEST_8));
        let storage = parsed(Eight, "pve-storage-11.0/n2/local", "1795298798:3:2:1").unwrap();
        assert_eq!(storage, ["pve2-storage/n2/local", "1795298798:3:2"]);
    }

    #[test]
    fn unknown_readings_replace_unusable_ones() {
        let guest = "60:a:running:0:9:4:1e-05:x:inf::20:5.5:-6:1e5: 8";
        let guest = parsed(Eight, "pve2.3-vm/100", guest).unwrap();
        assert_eq!(guest, ["pve2-vm/100", "9:4:1e-05:U:U:U:20:U:-6:U:U"]);
    }

    #[test]
    fn names_stay_in_their_directory() {
        let long = format!("pve2-node/{}", "n".repeat(245));
        assert!(parsed(Nine, &long, NODE_8).is_some());
        assert!(parsed(Nine, "pve2-storage/n-1.example/a_b.c-d", "9:1:1").is_some());
        for key in [
            "",
            "x",
            "pve2-node",
            "pve2-node/",
            "pve2-node/.",
            "pve2-node/..",
            "pve2-node/n1/x",
            "pve2-node/../x",
            "pve2-node//x",
            "pve2-node/a b",
            "pve2-node/a\nFLUSHALL",
            "pve2-vm/100",
            "pve-vm-/..",
            "pve-vm-9.0/\u{e9}",
            "pve2-storage/n1",
            "pve2-storage/n1/",
            "pve2-storage/../x",
            "pve2-storage/n1/..",
            "pve2-storage/n1/a/b",
            "../pve2-node/n1",
        ] {
            assert_eq!(parsed(Nine, key, GUEST_8), None, "{key}");
        }
        assert_eq!(
            Sample::parse(Nine, b"pve2-node/\xff", NODE_8.as_bytes()),
            None
        );
    }

    #[test]
    fn samples_without_valid_time_are_ignored() {
        for line in [
            "",
            "1:2",
            "1:2:",
            "1:2:N:3",
            "1:2:-5:3",
            "1:2:9@3:1",
            "1:2:\n9:3",
        ] {
            assert_eq!(parsed(Nine, "pve2-node/n1", line), None, "{line}");
        }
    }

    #[test]
    fn generation_follows_version_of_package() {
        for (version, generation) in [
            ("8.1.3", Eight),
            ("7.4-1", Eight),
            ("9.0.1", Nine),
            ("10.0.0", Nine),
            ("", Nine),
        ] {
            assert_eq!(Generation::of_version(version.as_bytes()), generation);
        }
    }
}
