//! The files with the daemon's options on this host.

use std::{fs, path::Path};

use pmxcfs_core::access_rules::{USUAL_GROUP, decode};

use crate::address::group_id;

/// The file, with lines such as `metrics = 127.0.0.1:9105`.
pub const PATH: &str = "/etc/pmxcfs.conf";

/// A host is plain while this file exists: it leaves out what only a drop-in for Proxmox VE needs.
pub const PLAIN: &str = "/etc/pmxcfs.plain";

/// The name and value of a line; `None` if it has no `=` outside its comment.
#[must_use]
pub fn setting(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split('#').next()?.split_once('=')?;
    Some((name.trim(), value.trim()))
}

/// The group that a daemon without options gives its mount on this host.
#[must_use]
pub fn group() -> String {
    group_in(Path::new(PATH))
}

/// The group that a file of settings selects. If [`PLAIN`] is in the same directory, the default is root's.
#[must_use]
pub fn group_in(path: &Path) -> String {
    let switch = path.with_file_name(Path::new(PLAIN).file_name().unwrap_or_default());
    let default = if switch.exists() { "root" } else { USUAL_GROUP };
    named_group(path).unwrap_or(default.to_owned())
}

/// The group that a file of settings selects on any kind of host, if it names one.
#[must_use]
pub fn named_group(path: &Path) -> Option<String> {
    let bytes = fs::read(path).unwrap_or_default();
    let text = decode(&bytes);
    let mut last_first = text.lines().rev().filter_map(setting);
    let (_, group) = last_first.find(|(name, _)| *name == "group")?;
    // An unknown one does not select the default, which is the group that was to be kept out.
    Some(group_id(group).map_or("root", |_| group).to_owned())
}

/// The file for a host that has the `present` one, and is restored with the `saved` one of another host; and the lines
/// of that which do not apply.
///
/// Who may read the files and the metrics is each host's own choice, and the backup does not know this one's. If the other
/// host has kept the usual group out, this one may have too, so only root reads unless the present file says otherwise.
#[must_use]
pub fn from_other_host(saved: &[u8], present: &[u8]) -> (String, Vec<String>) {
    let value = |line: &str, wanted: &str| {
        let (name, value) = setting(line)?;
        (name == wanted).then(|| value.to_owned())
    };
    let is_own = |line: &&str| {
        ["group", "metrics"]
            .iter()
            .any(|name| value(line, name).is_some())
    };
    let (saved, present) = (decode(saved), decode(present));
    let (mut left_out, mut lines): (Vec<&str>, Vec<&str>) = saved.lines().partition(is_own);
    lines.extend(present.lines().filter(is_own));
    let group = |lines: &[&str]| lines.iter().rev().find_map(|line| value(line, "group"));
    if group(&lines).is_none() && group(&left_out).is_some_and(|group| group != USUAL_GROUP) {
        lines.push("group = root");
    }
    left_out.retain(|line| !lines.contains(line));
    let text = lines.iter().map(|line| format!("{line}\n")).collect();
    (text, left_out.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_another_host_opens_nothing() {
        for (saved, present, wanted) in [
            (
                "group=www-data\nthreads = 5\nmetrics = [::1]:1",
                "",
                "threads = 5\n",
            ),
            ("group = www-data", "group = root", "group = root\n"),
            (
                "threads = 5",
                "group = adm\nthreads = 6",
                "threads = 5\ngroup = adm\n",
            ),
            ("group = adm # ours", "", "group = root\n"),
            ("group = root", "group = adm", "group = adm\n"),
        ] {
            let (text, _) = from_other_host(saved.as_bytes(), present.as_bytes());
            assert_eq!(text, wanted, "{saved}");
        }
    }
}
