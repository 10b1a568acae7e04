//! The file that gives top-level directories their own group and mode, and what follows from it for a path.
//!
//! Invariants:
//! * no rule applies to `priv`, `nodes`, a directory of Proxmox VE, or a file in the root;
//! * no rule lets anyone but root write;
//! * a bad line leaves every directory that it mentions to root.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use super::super::perm::{dir_mode, file_mode};
use crate::{
    files::decode,
    memdb::{Tree, VIRTUAL_NAMES, components, printable},
};

/// Path of the file in the tree.
pub(crate) const RULES: &str = "priv/pmxcfs-access.conf";

/// The group of files without a rule, where the option `group` is not known.
pub(crate) const USUAL_GROUP: &str = "www-data";

/// The directories whose modes the cluster and Proxmox VE rely on.
const RESERVED: [&str; 9] = [
    "ceph",
    "firewall",
    "ha",
    "mapping",
    "nodes",
    "notification-templates",
    "priv",
    "sdn",
    "virtual-guest",
];

/// Longest name of a group, as in `groupadd` and in tar archives.
const GROUP_MAX: usize = 32;

/// The group and mode of the files in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// A name or a number.
    pub(crate) group: String,
    pub(crate) mode: u16,
}

impl Rule {
    /// The error says what is wrong, and what would be right.
    pub(crate) fn new(group: &str, mode: &str) -> Result<Self, String> {
        let is_name = |it: char| it.is_alphanumeric() || "._-@\\$".contains(it);
        let is_number = group.bytes().all(|it| it.is_ascii_digit());
        if !group.chars().all(is_name)
            || group.len() > GROUP_MAX
            || is_number && !group.parse().is_ok_and(|id: u32| id != u32::MAX)
        {
            return Err(format!("{} is not a group's name or number", quoted(group)));
        }
        let is_octal = matches!(mode.len(), 3 | 4) && !mode.starts_with('+');
        let bits = u16::from_str_radix(mode, 8).ok().filter(|_| is_octal);
        let Some(bits) = bits.filter(|bits| *bits <= 0o777) else {
            return Err(format!("{} is not a mode such as 0640", quoted(mode)));
        };
        let [owner, members, others] = [6, 3, 0].map(|shift| bits >> shift & 7);
        let reads_first = |class: u16| class == 0 || class & 4 != 0;
        if bits & 0o022 != 0 {
            Err(format!("mode {mode} is not possible: only root can write"))
        } else if owner & 4 == 0
            || !reads_first(members)
            || !reads_first(others)
            || members & !owner != 0
            || others & !members != 0
        {
            Err(format!(
                "mode {mode} is not possible: use one such as 0600, 0640, 0644, 0700, 0750 or 0755"
            ))
        } else {
            let group = group.to_owned();
            Ok(Self { group, mode: bits })
        }
    }

    fn only_root() -> Self {
        Self {
            group: "root".to_owned(),
            mode: 0o600,
        }
    }

    /// Whoever can read the files can list and enter the directories.
    fn dir_mode(&self) -> u16 {
        let readers = self.mode & 0o044;
        0o700 | readers | readers >> 2
    }
}

/// The group and mode of one path, while the tree is writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant<'a> {
    /// `None` without a rule: the group of the mount.
    pub(crate) group: Option<&'a str>,
    pub(crate) mode: u16,
}

impl<'a> Grant<'a> {
    pub(crate) fn group_name(self) -> &'a str {
        self.group.unwrap_or(USUAL_GROUP)
    }

    fn is_public(self) -> bool {
        self.mode & 0o004 != 0
    }

    /// Whether only root can read.
    pub(crate) fn is_private(self) -> bool {
        !self.is_public() && (self.mode & 0o040 == 0 || matches!(self.group, Some("root" | "0")))
    }

    /// Whether a user can read the files who could not under `before`.
    pub(crate) fn widens(self, before: Grant<'_>) -> bool {
        let is_same_group = !before.is_private() && self.group_name() == before.group_name();
        !self.is_private() && !before.is_public() && (self.is_public() || !is_same_group)
    }

    /// Who can read besides root, for messages.
    pub(crate) fn readers(self) -> String {
        match self.is_public() {
            true => "all users".to_owned(),
            false => format!("the group {}", self.group_name()),
        }
    }
}

/// A line that is not a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BadLine {
    pub(crate) number: usize,
    pub(crate) why: String,
}

/// The rules of a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    valid: BTreeMap<String, Rule>,
    /// The directories that bad lines mention, and the rule that they get for it.
    closed: BTreeMap<String, Rule>,
    bad: Vec<BadLine>,
}

impl Rules {
    /// Reads the rules of a mount.
    ///
    /// # Errors
    /// If their file exists but cannot be read.
    pub fn read(mountpoint: &Path) -> io::Result<Self> {
        match fs::read(mountpoint.join(RULES)) {
            Ok(text) => Ok(Self::parse(&text)),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound
                | io::ErrorKind::NotADirectory
                | io::ErrorKind::IsADirectory => Ok(Self::default()),
                _ => Err(error),
            },
        }
    }

    pub(crate) fn of(tree: &Tree) -> Self {
        Self::parse(&tree.file(RULES.as_bytes()).unwrap_or_default())
    }

    pub(crate) fn parse(text: &[u8]) -> Self {
        let mut rules = Self::default();
        for (number, line) in (1..).zip(decode(text).lines()) {
            let line = without_comment(line);
            if let Err(why) = rules.add(line) {
                rules.bad.push(BadLine { number, why });
                let closed = mentioned(line).into_iter();
                rules
                    .closed
                    .extend(closed.map(|it| (it, Rule::only_root())));
            }
        }
        rules.valid.retain(|dir, _| !rules.closed.contains_key(dir));
        rules
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        let (dir, rule) = match Vec::from_iter(line.split_whitespace())[..] {
            [] => return Ok(()),
            [dir, group, mode] => (directory(dir)?, Rule::new(group, mode)?),
            _ => return Err("it is not of the form 'DIRECTORY GROUP MODE'".to_owned()),
        };
        if *self.valid.entry(dir.to_owned()).or_insert(rule.clone()) != rule {
            return Err(format!("an earlier line has another rule for '{dir}'"));
        }
        Ok(())
    }

    /// The group and mode of a path. Everything that decides who may read asks this.
    pub(crate) fn grant(&self, path: &[u8], is_dir: bool) -> Grant<'_> {
        let mut parts = components(path);
        let top = parts.next().filter(|_| is_dir || parts.next().is_some());
        let top = top.and_then(|name| str::from_utf8(name).ok());
        let rule = top.and_then(|dir| self.valid.get(dir).or_else(|| self.closed.get(dir)));
        Grant {
            group: rule.map(|rule| &*rule.group),
            mode: match (rule, is_dir) {
                (Some(rule), true) => rule.dir_mode(),
                (Some(rule), false) => rule.mode,
                (None, true) => dir_mode(path, true),
                (None, false) => file_mode(path, true),
            },
        }
    }

    /// Whether only root can read a path of the tree. A name in the root is taken for a directory.
    #[must_use]
    pub fn is_private(&self, path: &[u8]) -> bool {
        self.grant(path, true).is_private()
    }

    /// Whether every path has the mode that it has without the file.
    pub(crate) fn is_empty(&self) -> bool {
        self.valid.is_empty() && self.closed.is_empty()
    }

    /// The rules that apply, by directory.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Rule)> {
        self.valid.iter().map(|(dir, rule)| (&**dir, rule))
    }

    pub(crate) fn bad_lines(&self) -> &[BadLine] {
        &self.bad
    }

    /// The directories whose files get more readers than under `before`, each with what it gets.
    pub(crate) fn widened<'a>(&'a self, before: &'a Self) -> Vec<(&'a str, Grant<'a>)> {
        let maps = [&self.valid, &before.valid, &before.closed];
        let dirs = BTreeSet::from_iter(maps.into_iter().flat_map(BTreeMap::keys));
        let widened = dirs.into_iter().filter_map(|dir| {
            let file = format!("{dir}/file");
            let [new, old] = [self, before].map(|rules| rules.grant(file.as_bytes(), false));
            new.widens(old).then_some((&**dir, new))
        });
        widened.collect()
    }
}

/// The text of the file with `rule` in place of the lines that begin with `dir`. Other lines and comments stay.
pub(crate) fn edited(text: &[u8], dir: &str, rule: Option<&Rule>) -> String {
    let mut new = rule.map(|rule| format!("{dir} {} {:04o}", rule.group, rule.mode));
    let mut lines = Vec::new();
    for line in decode(text).lines() {
        let content = without_comment(line);
        if mentioned(content).first().is_none_or(|first| first != dir) {
            lines.push(line.to_owned());
        } else if let Some(new) = new.take() {
            lines.push(new + &line[content.trim_end().len()..]);
        }
    }
    lines.into_iter().chain(new).map(|it| it + "\n").collect()
}

/// The name of a directory that can have a rule, from the name or its path in `/etc/pve`.
pub(crate) fn directory(typed: &str) -> Result<&str, String> {
    let name = typed.strip_prefix("/etc/pve/").unwrap_or(typed);
    let name = name.trim_end_matches('/');
    let why = if name.contains('/') {
        "is not a directory at the top of /etc/pve"
    } else if matches!(name, "" | "." | "..") || !name.chars().all(is_in_name) {
        "is not a name of letters, digits and . _ - + @"
    } else if RESERVED.contains(&name) || VIRTUAL_NAMES.contains(&name.as_bytes()) {
        "belongs to the cluster or to Proxmox VE, and keeps its modes"
    } else {
        return Ok(name);
    };
    Err(format!("{} {why}", quoted(typed)))
}

fn is_in_name(it: char) -> bool {
    it.is_alphanumeric() || "._-+@".contains(it)
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default()
}

/// The words of a line that could be directories with a rule, however they are separated or quoted.
fn mentioned(line: &str) -> Vec<String> {
    // UTF-16 without its mark has a NUL next to each letter.
    let line = line.replace('\0', "").replace("/etc/pve/", " ");
    let words = line.split(|it| !is_in_name(it));
    let dirs = words.filter_map(|word| directory(word).ok());
    dirs.map(str::to_owned).collect()
}

fn quoted(word: &str) -> String {
    let start: String = word.chars().take(64).collect();
    format!("'{}'", printable(start.as_bytes()))
}
