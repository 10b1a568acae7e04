//! The patterns of `.gitignore`, and `.` for the top directory.
//!
//! The crate `ignore` would need a translation too, since it takes `{a,b}` for alternatives, which git does not. It would
//! also add a parallel directory walker and a compiler of regular expressions to the daemon.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use glob::MatchOptions;

const OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    Top,
    Below {
        glob: glob::Pattern,
        /// Whether it is for the whole path. Otherwise it is for the name, in any directory.
        is_anchored: bool,
        needs_directory: bool,
    },
}

impl Pattern {
    pub(super) fn new(text: &str) -> Result<Self> {
        if [".", "./", "/"].contains(&text) {
            return Ok(Self::Top);
        }
        let path = text.strip_suffix('/').unwrap_or(text);
        let names = Vec::from_iter(path.strip_prefix('/').unwrap_or(path).split('/'));
        // Git would match nothing with these, and the rule would seem to work.
        ensure!(
            names.iter().all(|name| !["", ".", ".."].contains(name)),
            "'{text}' can match nothing; a path from the top begins with '/'"
        );
        let mut globs = names
            .iter()
            .map(|name| translate(name))
            .collect::<Result<Vec<_>>>()?;
        if names.last() == Some(&"**") {
            // All that is in the directory, but not the directory itself.
            globs.push("*".to_owned());
        }
        let glob = glob::Pattern::new(&globs.join("/"));
        Ok(Self::Below {
            glob: glob
                .map_err(|error| anyhow!("'{text}' is not a valid pattern: {}", error.msg))?,
            is_anchored: path.contains('/'),
            needs_directory: path != text,
        })
    }

    /// `path` is relative to the top, which has the empty one.
    pub(super) fn matches(&self, path: &Path, is_directory: bool) -> bool {
        match (self, path.file_name()) {
            (Self::Top, name) => name.is_none(),
            (Self::Below { .. }, None) => false,
            (
                Self::Below {
                    glob,
                    is_anchored,
                    needs_directory,
                },
                Some(name),
            ) => {
                let text = if *is_anchored { path.as_os_str() } else { name };
                (is_directory || !needs_directory)
                    && glob.matches_with(&text.to_string_lossy(), OPTIONS)
            }
        }
    }
}

/// Writes one name of a pattern in the syntax of the crate `glob`, which has no backslashes.
fn translate(name: &str) -> Result<String> {
    if name == "**" {
        return Ok(name.to_owned());
    }
    let (mut glob, mut chars, mut is_in_class) = (String::new(), name.chars().peekable(), false);
    while let Some(ch) = chars.next() {
        match ch {
            '\\' | '[' if is_in_class => {
                return Err(anyhow!(
                    "write only characters and ranges between '[' and ']'"
                ));
            }
            '\\' => {
                let next = chars.next().context("the pattern ends in a backslash")?;
                glob += &glob::Pattern::escape(&next.to_string());
            }
            '[' => {
                is_in_class = true;
                glob += if chars.next_if_eq(&'^').is_some() {
                    "[!"
                } else {
                    "["
                };
            }
            '*' if !is_in_class && chars.peek() == Some(&'*') => {}
            _ => {
                is_in_class &= ch != ']';
                glob.push(ch);
            }
        }
    }
    Ok(glob)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, process::Command};

    use super::*;

    #[test]
    fn patterns_match_what_git_ignores() {
        let top = tempfile::tempdir().unwrap();
        let files = [
            "a.key", ".key", "b", "my file", "*", "#x", "a/b", "a/a.key", "a/c/b", "d/a/b",
            "d/b/e", "{b}",
        ];
        for file in files.map(|file| top.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        let git = |args: &[&str]| {
            let output = Command::new("git")
                .args(args)
                .current_dir(&top)
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        git(&["init", "--quiet"]);
        let patterns = r"*.key,/*.key,b,/b,b/,a/b,a/*,/*,*/b,**/b,**/a/b,a/**,a/**/b,**,a**y,?.key,[a-c],[^a].key,[!b],my\ file,\*,\#x,{b}";
        for text in patterns.split(',') {
            let ignored = git(&["ls-files", "-z", "--others", "--ignored", "--exclude", text]);
            let pattern = Pattern::new(text).unwrap();
            let is_matched = |file: &&str| {
                let mut steps = Path::new(file).ancestors().enumerate();
                steps.any(|(height, path)| pattern.matches(path, height > 0))
            };
            assert_eq!(
                BTreeSet::from_iter(files.into_iter().filter(is_matched)),
                BTreeSet::from_iter(ignored.split_terminator('\0')),
                "{text}"
            );
        }
    }
}
