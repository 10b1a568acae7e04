//! Reads a file of Proxmox VE as sections and keys, and writes it back as it was.

use anyhow::{Result, bail, ensure};
use pmxcfs_core::{
    memdb::{GuestPath, printable, split},
    merge::paths::CONF,
};

use super::sets::Set;

/// The name of what comes before the first heading, or outside of all braces.
pub(super) const MAIN: &str = "main section";
/// Deeper than any `corosync.conf`.
const DEPTH_MAX: usize = 16;

/// How a file is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// `KEY: VALUE`, without sections.
    Settings,
    /// `[NAME]`, then `KEY: VALUE` or `KEY = VALUE`.
    Brackets,
    /// `[NAME]`, then options, aliases, or rules whose order matters.
    Firewall,
    /// `TYPE: NAME`, then indented `KEY VALUE`, up to a blank line.
    Typed,
    /// `NAME {`, then `KEY: VALUE` and further sections, up to `}`.
    Braces,
}

impl Syntax {
    /// The path decides where it can, since `keyboard: de` could be a setting or a heading. Proxmox VE gives typed sections to
    /// its new files, so these are recognized in the `texts` of any other `.cfg` file.
    pub(super) fn of(path: &[u8], texts: &[&[u8]]) -> Option<Self> {
        let (dir, name) = split(path);
        let is_of_node = split(dir).0 == b"nodes";
        Some(match (dir, name) {
            _ if path == CONF => Self::Braces,
            _ if GuestPath::parse(path).is_some() || path == b"ceph.conf" => Self::Brackets,
            (b"firewall" | b"sdn/firewall", [.., b'.', b'f', b'w']) => Self::Firewall,
            (_, b"host.fw") if is_of_node => Self::Firewall,
            (b"", b"datacenter.cfg" | b"vzdump.conf") => Self::Settings,
            (_, b"config") if is_of_node => Self::Settings,
            (b"", b"storage.cfg" | b"jobs.cfg" | b"replication.cfg" | b"domains.cfg")
            | (b"", b"multipath.cfg" | b"status.cfg")
            | (b"" | b"priv", b"notifications.cfg")
            | (b"priv/acme", b"plugins.cfg")
            | (b"ha", b"resources.cfg" | b"groups.cfg" | b"rules.cfg")
            | (b"virtual-guest", b"cpu-models.conf" | b"profiles.cfg")
            | (b"sdn" | b"sdn/fabrics" | b"mapping", [.., b'.', b'c', b'f', b'g']) => Self::Typed,
            (_, [.., b'.', b'c', b'f', b'g']) if are_typed(texts) => Self::Typed,
            _ => return None,
        })
    }
}

/// Whether texts have only headings `TYPE: NAME`, comments, and keys that are indented as Proxmox VE writes them. Without
/// any key, the headings could be settings.
fn are_typed(texts: &[&[u8]]) -> bool {
    let lines = || texts.iter().flat_map(|it| it.split(|byte| *byte == b'\n'));
    let is_key = |line: &[u8]| matches!(line, [b'\t', first, ..] if first.is_ascii_alphabetic());
    let is_heading = |line: &[u8]| {
        let words = Vec::from_iter(line.trim_ascii_end().split(|byte| *byte == b' '));
        matches!(words[..], [[first, .., b':'], _] if first.is_ascii_alphabetic())
    };
    let is_other = |line: &[u8]| matches!(line.trim_ascii(), [] | [b'#', ..]);
    lines().any(is_key) && lines().all(|it| is_key(it) || is_heading(it) || is_other(it))
}

/// What identifies an item among the others of its section.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// A comment or a rule, which has only its place.
    None,
    Setting(Vec<u8>),
    Section(Vec<u8>),
}

/// A line, a section, or the whole file.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) key: Key,
    /// For messages.
    pub(super) name: String,
    /// The blank lines before it; `None` if it is the first of its section.
    pub(super) gap: Option<Vec<u8>>,
    /// The line, or the heading.
    pub(super) line: Vec<u8>,
    /// Whether the line is a [`Set`].
    pub(super) is_set: bool,
    /// The blank lines before the first item.
    pub(super) padding: Vec<u8>,
    pub(super) items: Vec<Self>,
    /// The closing brace, and the blank lines before that or before the end of the file.
    pub(super) end: Vec<u8>,
}

impl Item {
    fn new(key: Key, line: &[u8]) -> Self {
        let name = match &key {
            Key::Setting(key) => printable(key),
            Key::None | Key::Section(_) => printable(line.trim_ascii()),
        };
        Self {
            key,
            name,
            gap: None,
            line: line.to_vec(),
            is_set: false,
            padding: Vec::new(),
            items: Vec::new(),
            end: Vec::new(),
        }
    }

    /// A last line gets a line break.
    pub(super) fn parse(syntax: Syntax, text: &[u8]) -> Result<Self> {
        let mut reader = Reader {
            syntax,
            file: Self::new(Key::Section(Vec::new()), b""),
            open: Vec::new(),
            gap: Vec::new(),
        };
        if matches!(syntax, Syntax::Brackets | Syntax::Firewall) {
            reader.begin(b"", b"");
        }
        for (number, line) in (1..).zip(text.split_inclusive(|byte| *byte == b'\n')) {
            let line = [line.strip_suffix(b"\n").unwrap_or(line), b"\n"].concat();
            ensure!(reader.read(&line), "unrecognized line {number}");
        }
        if let (Syntax::Braces, Some(open)) = (syntax, reader.open.last()) {
            bail!("'{}' is not closed", open.name);
        }
        reader.close();
        reader.file.end = reader.gap;
        Ok(reader.file)
    }

    pub(super) fn is_section(&self) -> bool {
        matches!(self.key, Key::Section(_))
    }

    /// The name of a section within the one that is named `outer`.
    pub(super) fn name_in(&self, outer: &str) -> String {
        match (outer, self.name.as_str()) {
            ("", name) | (name, "") => name.to_owned(),
            (outer, name) => format!("{outer} > {name}"),
        }
    }

    pub(super) fn set(&self) -> Option<Set<'_>> {
        self.is_set.then(|| Set::parse(&self.line))?
    }

    /// Whether two lines differ at most in the blanks around them, or in the order of a set.
    pub(super) fn has_line_of(&self, other: &Self) -> bool {
        self.line.trim_ascii() == other.line.trim_ascii()
            || self.set().is_some_and(|set| Some(set) == other.set())
    }

    /// Whether two items differ at most in that, in blank lines, and in the order of their keys.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|item| {
            let mut items = Vec::from_iter(&item.items);
            items.sort_by_key(|item| &item.key);
            items
        });
        self.key == other.key
            && self.has_line_of(other)
            && own.len() == others.len()
            && own.iter().zip(others).all(|(one, two)| one.is_like(two))
    }

    pub(super) fn text(&self, syntax: Syntax) -> Vec<u8> {
        let mut text = [&self.line[..], &self.padding].concat();
        // Whether Proxmox VE would take a heading for a line of the section before it.
        let mut is_open = false;
        for (at, item) in self.items.iter().enumerate() {
            let gap = item.gap.as_deref().filter(|_| at > 0).unwrap_or_default();
            text.extend(gap);
            is_open &= gap.is_empty();
            if is_open && item.is_section() {
                text.push(b'\n');
            }
            is_open |= syntax == Syntax::Typed && item.is_section();
            text.extend(item.text(syntax));
        }
        text.extend(&self.end);
        text
    }

    /// The name of the section of each line. Blank lines belong to what follows them.
    pub(super) fn section_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        self.name_lines("", &mut names);
        let named = |name: String| Some(name).filter(|it| !it.is_empty());
        let names = names.into_iter().map(named);
        names.map(|name| name.unwrap_or(MAIN.to_owned())).collect()
    }

    fn name_lines(&self, outer: &str, names: &mut Vec<String>) {
        let name = match self.is_section() {
            true => self.name_in(outer),
            false => outer.to_owned(),
        };
        let lines = |text: &[u8]| {
            let breaks = text.iter().filter(|byte| **byte == b'\n');
            vec![name.clone(); breaks.count()]
        };
        let gap = self.gap.as_deref().unwrap_or_default();
        names.extend([gap, &self.line, &self.padding].into_iter().flat_map(lines));
        for item in &self.items {
            item.name_lines(&name, names);
        }
        names.extend(lines(&self.end));
    }

    /// Tells apart the sections of `corosync.conf` that have the same heading, by a value of theirs.
    fn identify(&mut self) {
        let heading = self.line.split(|byte| *byte == b'{').next();
        let heading = heading.unwrap_or_default().trim_ascii();
        let value = |key: &str| {
            let key = Key::Setting(key.into());
            let line = &self.items.iter().find(|item| item.key == key)?.line;
            Some(line.splitn(2, |byte| *byte == b':').nth(1)?.trim_ascii())
        };
        let id = match heading {
            b"node" => value("nodeid").or(value("name")),
            b"interface" => value("linknumber").or(value("ringnumber")),
            b"logger_subsys" => value("subsys"),
            _ => None,
        };
        let named = |id: Option<&[u8]>| [heading, b" ", id.unwrap_or_default()].concat();
        let shown = named(id.map(|id| value("name").unwrap_or(id)));
        (self.key, self.name) = (Key::Section(named(id)), printable(shown.trim_ascii()));
    }
}

struct Reader {
    syntax: Syntax,
    file: Item,
    /// The sections that have begun, innermost last.
    open: Vec<Item>,
    /// The blank lines since the last other one.
    gap: Vec<u8>,
}

impl Reader {
    /// Returns whether the line can stand there.
    fn read(&mut self, line: &[u8]) -> bool {
        let text = line.trim_ascii();
        let mut words = text.split(u8::is_ascii_whitespace);
        match (self.syntax, text) {
            (Syntax::Typed, []) => {
                self.close();
                self.gap.extend(line);
            }
            (_, []) => self.gap.extend(line),
            (_, [b'#', ..]) => self.add(Key::None, line),
            (Syntax::Brackets | Syntax::Firewall, [b'[', rest @ ..]) => {
                let name = before(b"]", rest).unwrap_or(rest);
                self.close();
                match self.syntax {
                    Syntax::Firewall => self.begin(&name.to_ascii_lowercase(), line),
                    _ => self.begin(name, line),
                }
            }
            // A name is unique among all types.
            (Syntax::Typed, _) if !line[0].is_ascii_whitespace() => {
                let name = before(b":", text).map_or(text, |kind| &text[kind.len() + 1..]);
                self.close();
                self.begin(name.trim_ascii(), line);
            }
            (Syntax::Typed, _) if self.open.is_empty() => return false,
            (Syntax::Typed, _) => self.add(setting(words.next()), line),
            (Syntax::Braces, [.., b'{']) if self.open.len() < DEPTH_MAX => self.begin(b"", line),
            (Syntax::Braces, b"}") => {
                let Some(section) = self.open.last_mut() else {
                    return false;
                };
                section.end = [&std::mem::take(&mut self.gap)[..], line].concat();
                section.identify();
                self.close();
            }
            (Syntax::Braces, _) if before(b"{:", text) != before(b":", text) => return false,
            (Syntax::Firewall, _) => {
                let key = match self.open.last().map(|section| &section.key) {
                    Some(Key::Section(name)) if name == b"options" => before(b":", text),
                    Some(Key::Section(name)) if name == b"aliases" => words.next(),
                    _ => None,
                };
                self.add(setting(key.map(<[u8]>::to_ascii_lowercase)), line);
            }
            // The order of a container's raw options matters, so they count as one setting.
            (Syntax::Brackets, [b'l', b'x', b'c', b'.', ..]) => {
                self.add(setting(Some("lxc.*")), line);
            }
            _ => self.add(setting(before(b":=", text).map(<[u8]>::trim_ascii)), line),
        }
        true
    }

    /// A new item, with the blank lines before it.
    fn item(&mut self, key: Key, line: &[u8]) -> Item {
        let (mut item, gap) = (Item::new(key, line), std::mem::take(&mut self.gap));
        match self.section() {
            section if section.items.is_empty() => section.padding = gap,
            _ => item.gap = Some(gap),
        }
        item
    }

    fn section(&mut self) -> &mut Item {
        self.open.last_mut().unwrap_or(&mut self.file)
    }

    fn add(&mut self, key: Key, line: &[u8]) {
        let mut item = self.item(key, line);
        item.is_set = self.syntax == Syntax::Typed && Set::parse(line).is_some();
        self.section().items.push(item);
    }

    fn begin(&mut self, name: &[u8], heading: &[u8]) {
        let section = self.item(Key::Section(name.to_vec()), heading);
        self.open.push(section);
    }

    fn close(&mut self) {
        let section = self.open.pop();
        self.section().items.extend(section);
    }
}

fn setting(key: Option<impl Into<Vec<u8>>>) -> Key {
    key.map_or(Key::None, |key| Key::Setting(key.into()))
}

/// The text before the first of these characters.
fn before<'a>(ends: &[u8], text: &'a [u8]) -> Option<&'a [u8]> {
    Some(&text[..text.iter().position(|byte| ends.contains(byte))?])
}
