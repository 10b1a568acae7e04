//! Writers that record acknowledged changes, for tests with failures.
//!
//! Each writer has its own directory and knows its expected content. A change that failed may or
//! may not have been applied: both are allowed then, but nothing in between, and the names involved
//! are not changed until they have been checked. Next to another implementation, the last changes
//! acknowledged on a node before it was isolated may be lost: it answers before it is known who has
//! received them. A change that fails or takes long shows that the node may have been isolated.
//!
//! Invariant: [`Writer::check`] accepts everything that a correct file system can show, regardless
//! of what was killed or isolated.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::files;
use crate::rng::Rng;
use crate::wait::now;

/// Number of names per writer; small, so that most changes affect an existing entry.
const NAMES: u64 = 24;
/// Maximum size of most files in bytes; some are up to sixteen times as large.
const USUAL_SIZE: usize = 6_000;

/// A change on a node that is about to be isolated takes longer if the node had to join the others
/// again.
const LONG: Duration = Duration::from_millis(100);

/// Number of changes that a node can make with the last token that it gets.
const IN_A_ROW: u8 = 4;

/// Number of recent changes shown in an error.
const HISTORY: usize = 400;

/// Content of a name.
#[derive(Clone, PartialEq, Eq)]
enum Content {
    Nothing,
    Directory,
    File(Vec<u8>),
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::Directory => f.write_str("a directory"),
            Self::File(data) => {
                let head = String::from_utf8_lossy(&data[..data.len().min(40)]);
                write!(f, "{} bytes beginning {head:?}", data.len())
            }
        }
    }
}

/// A writer: its directory, and the possible content of each name. Names that are not listed do not
/// exist.
#[derive(Debug)]
pub struct Writer {
    dir: PathBuf,
    random: Rng,
    /// Makes each content unique.
    serial: u64,
    names: BTreeMap<String, Vec<Content>>,
    /// Whether a file may be empty after a failed replacement.
    in_pieces: bool,
    /// Whether the node is about to be isolated, so that its last acknowledged changes may be lost.
    loses_last: bool,
    /// Possible content of the names of the last acknowledged changes, before each of them.
    before_last: VecDeque<Vec<(String, Vec<Content>)>>,
    /// The last changes, for debugging.
    history: VecDeque<String>,
}

impl Writer {
    /// A writer for an existing, empty directory.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>, seed: u64) -> Self {
        Self {
            dir: dir.into(),
            random: Rng::new(seed),
            serial: 0,
            names: BTreeMap::new(),
            in_pieces: false,
            loses_last: false,
            before_last: VecDeque::new(),
            history: VecDeque::new(),
        }
    }

    /// For a daemon that truncates a file before it replaces its content, and that cannot extend
    /// empty files.
    #[must_use]
    pub(crate) fn in_pieces(self) -> Self {
        Self {
            in_pieces: true,
            ..self
        }
    }

    /// Its directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Continues in the same directory at another path.
    pub(crate) fn move_to(&mut self, dir: impl Into<PathBuf>) {
        self.dir = dir.into();
    }

    /// Sets whether its node is about to be isolated.
    pub(crate) fn set_loses_last(&mut self, loses_last: bool) {
        self.loses_last = loses_last;
        self.before_last.clear();
    }

    /// Makes one random change.
    ///
    /// # Errors
    /// If the change failed. It may still have been applied.
    pub fn step(&mut self) -> io::Result<()> {
        let name = self.name();
        match self.known(&name) {
            None => Ok(()),
            Some(Content::Nothing) if self.one_in(8) => {
                let path = self.dir.join(&name);
                self.change(&name, Content::Directory, || fs::create_dir(path))
            }
            Some(Content::Nothing) => {
                let path = self.dir.join(&name);
                self.change(&name, Content::File(Vec::new()), || {
                    files::create_new(&path)
                })?;
                self.rewrite(&name)
            }
            Some(Content::Directory) => {
                let path = self.dir.join(&name);
                self.change(&name, Content::Nothing, || fs::remove_dir(path))
            }
            Some(Content::File(old)) => self.change_file(&name, old),
        }
    }

    fn change_file(&mut self, name: &str, old: Vec<u8>) -> io::Result<()> {
        let path = self.dir.join(name);
        match self.random.below(8) {
            0 => self.change(name, Content::Nothing, || fs::remove_file(path)),
            1 => {
                let size = self.random.index(20_000);
                if self.in_pieces && old.is_empty() {
                    return self.rewrite(name);
                }
                let mut new = old;
                new.resize(size, 0);
                let size = i64::try_from(size).unwrap_or_default();
                self.change(name, Content::File(new), || files::truncate(&path, size))
            }
            2 | 3 => {
                let added = self.content();
                let new = [old, added.clone()].concat();
                if new.len() > 500_000 {
                    return self.rewrite(name);
                }
                self.change(name, Content::File(new), || files::append(&path, &added))
            }
            4 | 5 => self.rename(name, old),
            _ => self.rewrite(name),
        }
    }

    fn rewrite(&mut self, name: &str) -> io::Result<()> {
        let (path, data) = (self.dir.join(name), self.content());
        let result = self.change(name, Content::File(data.clone()), || {
            files::rewrite(&path, &data)
        });
        if self.in_pieces {
            let empty = Content::File(Vec::new());
            match result {
                Ok(()) => self.remember(vec![(name.to_owned(), vec![empty])]),
                Err(_) => self.names.entry(name.to_owned()).or_default().push(empty),
            }
        }
        result
    }

    fn rename(&mut self, from: &str, data: Vec<u8>) -> io::Result<()> {
        let to = self.name();
        let target = match self.known(&to) {
            Some(target @ (Content::Nothing | Content::File(_))) if to != from => target,
            _ => return Ok(()),
        };
        let (from_path, to_path) = (self.dir.join(from), self.dir.join(&to));
        let (result, is_certain) = self.attempt(|| fs::rename(from_path, to_path));
        let moved = Content::File(data.clone());
        let (mut source, mut target) = if is_certain {
            (vec![Content::Nothing], vec![moved])
        } else {
            (
                vec![Content::File(data), Content::Nothing],
                vec![target, moved],
            )
        };
        self.note(format!("{from} -> {to}: {result:?}"));
        source.dedup();
        target.dedup();
        self.set([(from.to_owned(), source), (to, target)], is_certain);
        result
    }

    /// Makes a change. Returns the result, and whether the change was made for certain.
    fn attempt(&self, make: impl FnOnce() -> io::Result<()>) -> (io::Result<()>, bool) {
        let begun = now();
        let result = make();
        let is_certain = result.is_ok() && !(self.loses_last && begun.elapsed() > LONG);
        (result, is_certain)
    }

    /// Changes one name and records the result.
    fn change(
        &mut self,
        name: &str,
        new: Content,
        make: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let (result, is_certain) = self.attempt(make);
        self.note(format!("{name}: {new:?}: {result:?}"));
        let mut possible = vec![new];
        if !is_certain {
            possible.extend(self.possible(name));
        }
        self.set([(name.to_owned(), possible)], is_certain);
        result
    }

    fn possible(&self, name: &str) -> Vec<Content> {
        let known = self.names.get(name).cloned();
        known.unwrap_or(vec![Content::Nothing])
    }

    /// Records the possible content after a change.
    fn set<const N: usize>(&mut self, changed: [(String, Vec<Content>); N], is_certain: bool) {
        let before = changed.each_ref().map(|(name, _)| self.possible(name));
        let names = changed.each_ref().map(|(name, _)| name.clone());
        self.names.extend(changed);
        if is_certain {
            return self.remember(names.into_iter().zip(before).collect());
        }
        let last = std::mem::take(&mut self.before_last);
        if self.loses_last {
            for (name, before) in last.into_iter().flatten() {
                self.names.entry(name).or_default().extend(before);
            }
        }
    }

    fn remember(&mut self, change: Vec<(String, Vec<Content>)>) {
        if self.before_last.len() == usize::from(IN_A_ROW) {
            self.before_last.pop_front();
        }
        self.before_last.push_back(change);
    }

    /// Content of a name, if it is certain.
    fn known(&self, name: &str) -> Option<Content> {
        match self.names.get(name).map(Vec::as_slice) {
            None => Some(Content::Nothing),
            Some([content]) => Some(content.clone()),
            Some(_) => None,
        }
    }

    /// Checks that the directory `dir` contains exactly what was acknowledged. Uncertain content is
    /// then certain: it is what was found.
    ///
    /// # Errors
    /// All differences.
    pub fn check(&mut self, dir: &Path) -> Result<()> {
        let found = read(dir)?;
        let mut wrong = Vec::new();
        for name in found.keys().filter(|name| !self.names.contains_key(*name)) {
            wrong.push(format!("{name} was never created"));
        }
        for (name, possible) in &mut self.names {
            let seen = found.get(name).unwrap_or(&Content::Nothing);
            if possible.contains(seen) {
                *possible = vec![seen.clone()];
            } else {
                wrong.push(format!("{name}: {seen:?}, expected one of {possible:?}"));
            }
        }
        if !wrong.is_empty() {
            let history = self.history.make_contiguous().join("\n  ");
            bail!(
                "{}:\n  {}\nthe last changes were:\n  {history}",
                dir.display(),
                wrong.join("\n  ")
            );
        }
        Ok(())
    }

    fn note(&mut self, change: String) {
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(change);
    }

    fn name(&mut self) -> String {
        format!("{}.cfg", self.random.below(NAMES))
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    fn content(&mut self) -> Vec<u8> {
        self.serial += 1;
        let factor = if self.one_in(16) { 16 } else { 1 };
        let size = 1 + self.random.index(USUAL_SIZE * factor);
        let line = format!("{} {}\n", self.dir.display(), self.serial);
        line.bytes().cycle().take(size).collect()
    }
}

fn read(dir: &Path) -> Result<BTreeMap<String, Content>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let content = if entry.file_type()?.is_dir() {
            Content::Directory
        } else {
            let data = fs::read(entry.path());
            Content::File(data.with_context(|| format!("cannot read {name}"))?)
        };
        found.insert(name, content);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::rest;

    #[test]
    fn check_accepts_correct_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(dir.path(), 1);
        for _ in 0..500 {
            writer.step().unwrap();
        }
        writer.check(dir.path()).unwrap();
    }

    #[test]
    fn check_finds_lost_or_torn_change() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(dir.path(), 2);
        for _ in 0..100 {
            writer.step().unwrap();
        }
        let file = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .find(|path| path.is_file() && path.metadata().unwrap().len() > 1)
            .unwrap();
        let data = fs::read(&file).unwrap();
        fs::write(&file, &data[1..]).unwrap();
        writer.check(dir.path()).unwrap_err();
        fs::remove_file(&file).unwrap();
        writer.check(dir.path()).unwrap_err();
        fs::write(&file, &data).unwrap();
        writer.check(dir.path()).unwrap();
    }

    #[test]
    fn check_accepts_either_result_of_failure() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(dir.path().join("missing"), 3);
        while writer.step().is_ok() {}
        writer.check(dir.path()).unwrap();
    }

    #[test]
    fn isolated_node_may_lose_slow_change() {
        for loses_last in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = Writer::new(dir.path(), 5);
            let path = dir.path().join("a");
            writer.set_loses_last(loses_last);
            let slow = || {
                rest(2 * LONG);
                fs::write(&path, "lost")
            };
            let content = Content::File(b"lost".to_vec());
            writer.change("a", content, slow).unwrap();
            fs::remove_file(&path).unwrap();
            assert_eq!(writer.check(dir.path()).is_ok(), loses_last);
        }
    }

    #[test]
    fn isolated_node_may_lose_last_change() {
        for loses_last in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = Writer::new(dir.path(), 4);
            let file = |data: &[u8]| Content::File(data.to_vec());
            let path = dir.path().join("a");
            writer.set_loses_last(loses_last);
            for data in [b"one", b"two"] {
                writer
                    .change("a", file(data), || fs::write(&path, data))
                    .unwrap();
            }
            let refused = || Err(io::Error::from_raw_os_error(libc::EACCES));
            writer.change("b", file(b"x"), refused).unwrap_err();
            fs::write(&path, "one").unwrap();
            assert_eq!(writer.check(dir.path()).is_ok(), loses_last);
            fs::remove_file(&path).unwrap();
            writer.check(dir.path()).unwrap_err();
        }
    }
}
