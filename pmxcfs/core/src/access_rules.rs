//! The access rules, which give top-level directories their own group and mode: their text, and which of two is the
//! stricter.
//!
//! Invariants:
//! * no rule applies to `priv`, `nodes`, or a directory of Proxmox VE;
//! * no rule lets anyone but root write;
//! * a bad line leaves every directory that it mentions to root.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::LazyLock,
};

use bytes::Bytes;

use crate::{
    layout::{LAST_RULES, RULES, node},
    memdb::{Tree, VIRTUAL_NAMES, components, printable},
};

/// The start of a file that would otherwise be empty.
const HEADING: &str = "# DIRECTORY GROUP MODE; see 'pmxcfs access --help'\n";

/// Most bad lines that are kept for messages.
pub const BAD_LINES_MAX: usize = 20;

/// The group of files without a rule, where the option `group` is not known.
pub const USUAL_GROUP: &str = "www-data";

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
pub struct Rule {
    /// A name or a number.
    pub group: String,
    /// The permission bits.
    pub mode: u16,
}

impl Rule {
    /// Reads the two fields.
    ///
    /// # Errors
    /// What is wrong, and what would be right.
    pub fn new(group: &str, mode: &str) -> Result<Self, String> {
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

    /// The rule that leaves files of this mode to root.
    pub(crate) fn only_root(mode: u16) -> Self {
        Self {
            group: "root".to_owned(),
            mode: mode & 0o700,
        }
    }

    /// As it is written in the file.
    pub fn line(&self, dir: &str) -> String {
        format!("{dir} {} {:04o}", self.group, self.mode)
    }

    /// Whoever can read the files can list and enter the directories.
    pub fn dir_mode(&self) -> u16 {
        let readers = self.mode & 0o044;
        0o700 | readers | readers >> 2
    }
}

/// The group and mode of one path, while the tree is writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant<'a> {
    /// `None` without a rule: the group of the mount.
    pub group: Option<&'a str>,
    /// The permission bits.
    pub mode: u16,
}

impl<'a> Grant<'a> {
    /// The group, or else the usual one.
    pub fn group_name(self) -> &'a str {
        self.group.unwrap_or(USUAL_GROUP)
    }

    /// Whether all users can read.
    pub fn is_public(self) -> bool {
        self.mode & 0o004 != 0
    }

    /// Whether only root can read.
    pub fn is_private(self) -> bool {
        !self.is_public() && (self.mode & 0o040 == 0 || matches!(self.group, Some("root" | "0")))
    }

    /// What it means on a host whose mount has this group.
    pub fn on(self, mount_group: &'a str) -> Self {
        Self {
            group: self.group.or(Some(mount_group)),
            ..self
        }
    }

    /// Whether a user can read the files who could not under `before`. See [`MountGroups`] for files without a rule.
    pub fn widens(self, before: Grant<'_>) -> bool {
        let is_same_group = !before.is_private() && self.group_name() == before.group_name();
        !self.is_private() && !before.is_public() && (self.is_public() || !is_same_group)
    }

    /// Who can read besides root, for messages.
    pub fn readers(self) -> String {
        match self.is_public() {
            true => "all users".to_owned(),
            false => format!("the group {}", self.group_name()),
        }
    }
}

/// The groups that read the files without a rule. Each host has its own: root's on a plain host, `www-data` on a
/// drop-in, or that of the option `group`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountGroups(BTreeSet<String>);

impl MountGroups {
    /// This host's group, and those of the other nodes, for each of which it is known whether it is plain.
    pub fn new(own: &str, are_plain: impl IntoIterator<Item = bool>) -> Self {
        let others = are_plain.into_iter().map(Self::of_kind);
        Self(others.map(str::to_owned).chain([own.to_owned()]).collect())
    }

    /// Those of the nodes of a tree.
    pub fn of(tree: &Tree) -> Self {
        let mut are_plain = Self::nodes(tree).map(|(_, is_plain)| is_plain);
        Self::new(Self::of_kind(are_plain.next().unwrap_or(false)), are_plain)
    }

    /// The nodes that have a directory in a tree, each with whether it is plain.
    pub fn nodes(tree: &Tree) -> impl Iterator<Item = (&[u8], bool)> {
        let nodes = tree.find(b"nodes").and_then(|dir| tree.children(dir.inode));
        nodes.into_iter().flatten().map(|(name, _)| {
            let mark = [b"nodes", &name[..], node::PLAIN.as_bytes()].join(&b'/');
            (&name[..], tree.find(&mark).is_some())
        })
    }

    fn of_kind(is_plain: bool) -> &'static str {
        if is_plain { "root" } else { USUAL_GROUP }
    }

    fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether files without a rule are restricted: on some host, the web server cannot read them.
    pub(crate) fn restrict(&self) -> bool {
        self.iter().any(|group| group != USUAL_GROUP)
    }

    /// What a grant means on a host where it has the most readers.
    pub fn widest<'a>(&'a self, grant: Grant<'a>) -> Grant<'a> {
        grant.on(self.iter().find(|group| *group != "root").unwrap_or("root"))
    }

    /// What `new` means on a host where it has a reader that `before` has not, if there is one.
    pub(crate) fn widened<'a>(&'a self, new: Grant<'a>, before: Grant<'a>) -> Option<Grant<'a>> {
        let group = self
            .iter()
            .find(|group| new.on(group).widens(before.on(group)));
        group.map(|group| new.on(group))
    }

    /// Whether files that were restricted under `before` get a reader under `new`.
    pub fn expose(&self, new: Grant<'_>, before: Grant<'_>) -> bool {
        self.iter()
            .filter(|group| before.group.is_some() || *group != USUAL_GROUP)
            .any(|group| new.on(group).widens(before.on(group)))
    }
}

/// A line that is not a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLine {
    /// Counted from 1.
    pub number: usize,
    /// What is wrong.
    pub why: String,
}

static ONLY_ROOT: LazyLock<Rule> = LazyLock::new(|| Rule::only_root(0o600));

/// Rules by directory; `None` for no rule.
pub type Edits = BTreeMap<String, Option<Rule>>;

/// What a file of rules says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleSet {
    valid: BTreeMap<String, Rule>,
    /// The directories that bad lines mention.
    closed: BTreeSet<Box<str>>,
    bad: Vec<BadLine>,
}

impl RuleSet {
    /// The rules that apply to a tree.
    pub fn of(tree: &Tree) -> Self {
        Self::parse(&text_of(tree))
    }

    /// Reads any text.
    pub fn parse(text: &[u8]) -> Self {
        let mut rules = Self::default();
        for (number, line) in (1..).zip(decode(text).lines()) {
            let line = without_comment(line);
            if let Err(why) = rules.add(line) {
                if rules.bad.len() < BAD_LINES_MAX {
                    rules.bad.push(BadLine { number, why });
                }
                rules.closed.extend(mentioned(&plain(line)).map(Box::from));
            }
        }
        rules.valid.retain(|dir, _| !rules.closed.contains(&**dir));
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

    /// The rule of a directory, or the one that it gets for a bad line.
    pub fn get(&self, dir: &str) -> Option<&Rule> {
        let closed = || self.closed.contains(dir).then(|| &*ONLY_ROOT);
        self.valid.get(dir).or_else(closed)
    }

    /// What the files in a directory get.
    pub fn grant(&self, dir: &str) -> Grant<'_> {
        let rule = self.get(dir);
        Grant {
            group: rule.map(|rule| &*rule.group),
            mode: rule.map_or(0o640, |rule| rule.mode),
        }
    }

    /// Whether every path has the mode that it has without the file.
    pub fn is_empty(&self) -> bool {
        self.valid.is_empty() && self.closed.is_empty()
    }

    /// The lines that are rules, by directory.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Rule)> {
        self.valid.iter().map(|(dir, rule)| (&**dir, rule))
    }

    /// Whether a directory has a line that is a rule.
    pub fn has_rule(&self, dir: &str) -> bool {
        self.valid.contains_key(dir)
    }

    /// The first [`BAD_LINES_MAX`] of the others.
    pub fn bad_lines(&self) -> &[BadLine] {
        &self.bad
    }

    /// The directories whose files get more readers than under `before`, each with what it gets.
    pub fn widened<'a>(
        &'a self,
        before: &'a Self,
        groups: &'a MountGroups,
    ) -> Vec<(&'a str, Grant<'a>)> {
        let ruled = self.iter().chain(before.iter()).map(|(dir, _)| dir);
        let dirs = BTreeSet::from_iter(ruled.chain(before.closed.iter().map(|it| &**it)));
        let widened = |dir| Some((dir, groups.widened(self.grant(dir), before.grant(dir))?));
        dirs.into_iter().filter_map(widened).collect()
    }

    /// The edits after which these directories can take files that had the rules of `origin`, without giving them a
    /// new reader. Two groups have only root in common.
    pub fn stricter<'a>(
        &self,
        origin: &Self,
        dirs: impl IntoIterator<Item = &'a str>,
        groups: &MountGroups,
    ) -> Edits {
        let edit = |dir: &str| {
            let (here, there) = (self.grant(dir), origin.grant(dir));
            let rule = match groups.expose(there, here) {
                true => Some(Rule::only_root(there.mode)),
                false => origin.get(dir).cloned(),
            };
            groups.expose(here, there).then(|| (dir.to_owned(), rule))
        };
        dirs.into_iter().filter_map(edit).collect()
    }
}

/// Whether a text has not even a comment. Such a file says nothing: an editor may be about to fill it.
pub fn is_blank(text: &[u8]) -> bool {
    decode(text)
        .chars()
        .all(|it| it.is_whitespace() || it == '\0')
}

/// The text that applies: that of [`RULES`], or else of [`LAST_RULES`]. `read` gives a missing file as empty.
///
/// # Errors
/// Those of `read`.
pub fn in_force<E>(read: impl Fn(&str) -> Result<Bytes, E>) -> Result<Bytes, E> {
    let text = read(RULES)?;
    match is_blank(&text) {
        true => read(LAST_RULES),
        false => Ok(text),
    }
}

/// The same for files that are in memory.
pub fn text_among(read: impl Fn(&str) -> Bytes) -> Bytes {
    let Ok(text) = in_force(|path| Ok::<_, Infallible>(read(path)));
    text
}

/// The text that applies to a tree.
pub fn text_of(tree: &Tree) -> Bytes {
    text_among(|path| tree.file(path.as_bytes()).unwrap_or_default())
}

/// The directory whose rule would apply to a file.
pub fn directory_of(file: &[u8]) -> Option<&str> {
    let mut parts = components(file);
    let top = parts.next().filter(|_| parts.next().is_some())?;
    str::from_utf8(top).ok()
}

/// The text with new rules in place of the lines that begin with their directories. Other lines and comments stay.
/// It is never blank.
pub fn edited(text: &[u8], edits: &Edits) -> String {
    let new = edits
        .iter()
        .filter_map(|(dir, it)| Some((&**dir, it.as_ref()?)));
    let (mut new, mut lines) = (BTreeMap::from_iter(new), Vec::new());
    for line in decode(text).lines() {
        let content = without_comment(line);
        let words = plain(content);
        match mentioned(&words)
            .next()
            .filter(|it| edits.contains_key(*it))
        {
            None => lines.push(line.to_owned()),
            Some(dir) => {
                let comment = &line[content.trim_end().len()..];
                lines.extend(new.remove(dir).map(|rule| rule.line(dir) + comment));
            }
        }
    }
    lines.extend(new.into_iter().map(|(dir, rule)| rule.line(dir)));
    let text: String = lines.into_iter().map(|it| it + "\n").collect();
    match is_blank(text.as_bytes()) {
        true => HEADING.to_owned(),
        false => text,
    }
}

/// The name of a directory that can have a rule, from the name or its path in `/etc/pve`.
///
/// # Errors
/// Why it cannot have one.
pub fn directory(typed: &str) -> Result<&str, String> {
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

/// A line without what would hide the name of a directory. UTF-16 without its mark has a NUL next to each letter.
fn plain(line: &str) -> String {
    line.replace('\0', "").replace("/etc/pve/", " ")
}

/// The words of a [`plain`] line that could be directories with a rule, however they are separated or quoted.
fn mentioned(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|it| !is_in_name(it));
    words.filter_map(|word| directory(word).ok())
}

fn quoted(word: &str) -> String {
    let start: String = word.chars().take(64).collect();
    format!("'{}'", printable(start.as_bytes()))
}

/// The text of a file as editors of other systems save it: with a byte order mark, or other line ends.
pub fn decode(bytes: &[u8]) -> String {
    // The odd byte of a truncated file is ignored.
    let text = match bytes.as_chunks().0 {
        [[0xff, 0xfe], rest @ ..] => String::from_utf16le_lossy(rest.as_flattened()),
        [[0xfe, 0xff], rest @ ..] => String::from_utf16be_lossy(rest.as_flattened()),
        _ => String::from_utf8_lossy(bytes).replace('\u{feff}', ""),
    };
    text.replace("\r\n", "\n").replace('\r', "\n")
}
