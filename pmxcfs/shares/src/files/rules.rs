//! The file `.pmxcfs-deploy`: the modes that the paths of a deploy are meant to have, and the paths that belong to each
//! host. Does no I/O.
//!
//! Each line has a pattern as in `.gitignore`, and then `exclude`, or a mode with an optional `USER:GROUP`. The last line
//! that matches counts. A pattern that begins with `!` stands alone, and cancels the earlier lines for its paths.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::pattern::Pattern;

pub(crate) const RULES_FILE: &str = ".pmxcfs-deploy";
/// These directories are excluded unless a line cancels that: Python's cache, and those of version control. `.git` is
/// in no listing at all.
const EXCLUDED: [&str; 8] = [
    "__pycache__",
    ".bzr",
    ".hg",
    ".jj",
    ".pijul",
    ".svn",
    "CVS",
    "_darcs",
];

/// What a rule gives the paths that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    mode: u32,
    /// The user and the group.
    pub(crate) owner: Option<(String, String)>,
}

impl Grant {
    /// Whoever may list a directory may also enter it, so one rule can name both files and directories.
    pub(crate) fn mode(&self, is_directory: bool) -> u32 {
        self.mode
            | if is_directory {
                (self.mode & 0o444) >> 2
            } else {
                0
            }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Exclude,
    Grant(Grant),
    Cancel,
}

/// The default is for a share that is edited in the mount, and excludes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// Empty for a deploy without the file.
    text: Option<String>,
    lines: Vec<(Pattern, Action)>,
}

impl Rules {
    /// Those of a deploy whose file has this content.
    pub(crate) fn parse(content: &[u8]) -> Result<Self> {
        let text =
            str::from_utf8(content).with_context(|| format!("{RULES_FILE} is not in UTF-8"))?;
        let mut lines = Vec::new();
        for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let (pattern, rest) = split_pattern(line.trim_start());
            if pattern.is_empty() || pattern.starts_with('#') {
                continue;
            }
            let parse = || {
                let action = parse_action(pattern, rest)?;
                let pattern = Pattern::new(pattern.strip_prefix('!').unwrap_or(pattern))?;
                ensure!(
                    action != Action::Exclude || !pattern.matches("".as_ref(), true),
                    "the top directory cannot be excluded"
                );
                Ok((pattern, action))
            };
            lines.push(parse().with_context(|| format!("line {} of {RULES_FILE}", index + 1))?);
        }
        Ok(Self {
            text: Some(text.to_owned()),
            lines,
        })
    }

    /// What [`Self::parse`] has read.
    pub(crate) fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// These rules, with a line for each of the patterns that they do not exclude yet.
    pub(crate) fn excluding(&self, patterns: &[String]) -> Result<Self> {
        let mut text = self.text.clone().unwrap_or_default();
        for pattern in patterns {
            ensure!(
                !pattern.is_empty()
                    && !pattern.starts_with(['#', '!'])
                    && !pattern.contains(char::is_control),
                "{pattern:?} is not a valid pattern to exclude"
            );
            let pattern = pattern.replace("\\ ", " ").replace(' ', "\\ ");
            let line = (Pattern::new(&pattern)?, Action::Exclude);
            if !self.lines.contains(&line) {
                let line_break = if text.is_empty() || text.ends_with('\n') {
                    ""
                } else {
                    "\n"
                };
                text = format!("{text}{line_break}{pattern} exclude\n");
            }
        }
        Self::parse(text.as_bytes())
    }

    fn action(&self, path: &Path, is_directory: bool) -> Option<&Action> {
        let last = self
            .lines
            .iter()
            .rfind(|(pattern, _)| pattern.matches(path, is_directory));
        last.map(|(_, action)| action)
    }

    pub(crate) fn grant(&self, path: &Path, is_directory: bool) -> Option<&Grant> {
        match self.action(path, is_directory)? {
            Action::Grant(grant) => Some(grant),
            Action::Exclude | Action::Cancel => None,
        }
    }

    /// Whether a path belongs to each host, given that the directories above it do not.
    pub(crate) fn excludes_entry(&self, path: &Path, is_directory: bool) -> bool {
        match self.action(path, is_directory) {
            Some(Action::Exclude) => path != Path::new(RULES_FILE),
            Some(Action::Cancel) => false,
            Some(Action::Grant(_)) | None => {
                self.text.is_some() && is_directory && is_excluded_by_default(path)
            }
        }
    }

    /// Whether a path belongs to each host, as all in an excluded directory does.
    pub(crate) fn excludes(&self, path: &Path, is_directory: bool) -> bool {
        self.excludes_entry(path, is_directory)
            || path
                .ancestors()
                .skip(1)
                .any(|above| self.excludes_entry(above, true))
    }

    /// Whether any line excludes something.
    pub(crate) fn has_exclusions(&self) -> bool {
        self.lines
            .iter()
            .any(|(_, action)| *action == Action::Exclude)
    }
}

/// Whether a directory of this name needs no rule to be excluded.
pub(crate) fn is_excluded_by_default(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| EXCLUDED.iter().any(|excluded| name == *excluded))
}

/// Splits a line at the first blank that has no backslash before it.
fn split_pattern(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|ch: char| {
        let is_end = ch.is_ascii_whitespace() && !is_escaped;
        is_escaped = ch == '\\' && !is_escaped;
        is_end
    });
    line.split_at(end.unwrap_or(line.len()))
}

fn parse_action(pattern: &str, rest: &str) -> Result<Action> {
    let words = Vec::from_iter(
        rest.split_whitespace()
            .take_while(|word| !word.starts_with('#')),
    );
    if pattern.starts_with('!') {
        ensure!(words.is_empty(), "nothing can follow a pattern with '!'");
        return Ok(Action::Cancel);
    }
    let (mode, owner) = match words[..] {
        ["exclude"] => return Ok(Action::Exclude),
        [mode] => (mode, None),
        [mode, owner] => (mode, Some(owner)),
        _ => bail!("write a pattern, and then 'exclude', or a mode with an optional USER:GROUP"),
    };
    let is_octal = (3..=4).contains(&mode.len()) && mode.bytes().all(|byte| byte.is_ascii_digit());
    let number = u32::from_str_radix(mode, 8).ok().filter(|_| is_octal);
    let number =
        number.with_context(|| format!("'{mode}' is neither 'exclude' nor a mode such as 0640"))?;
    ensure!(
        number & !0o755 == 0,
        "a copy cannot have the mode {mode}: only the owner can write, and there are no set-ID or sticky bits"
    );
    let names = |owner: &str| {
        let is_name = |name: &str| !name.is_empty() && !name.contains(':');
        let names = owner
            .split_once(':')
            .filter(|(user, group)| is_name(user) && is_name(group));
        let names = names.map(|(user, group)| (user.to_owned(), group.to_owned()));
        names.with_context(|| format!("'{owner}' is not a user and a group, such as root:www-data"))
    };
    Ok(Action::Grant(Grant {
        mode: number,
        owner: owner.map(names).transpose()?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_matching_line_counts() {
        let text = "\u{feff}# keys\r\n*.key 600\r\n\r\n  /open.key\t0644 root:adm # public\r\nmy\\ file exclude\n\
                    jobs/* exclude\n!jobs/ours\ncache/ exclude\n.* exclude\n!CVS\n. 0750\n*_ 0640";
        let rules = Rules::parse(text.as_bytes()).unwrap();
        let mode = |path: &str, is_directory| {
            Some(rules.grant(path.as_ref(), is_directory)?.mode(is_directory))
        };
        assert_eq!(
            [
                mode("a/open.key", false),
                mode("open.key", false),
                mode("b.key", true),
                mode("b.key/c", false),
                mode("", true)
            ],
            [Some(0o600), Some(0o644), Some(0o700), None, Some(0o750)]
        );
        for (path, expected) in [
            ("a/my file", true),
            ("jobs/theirs", true),
            ("jobs/ours", false),
            ("cache", false),
            ("cache/a.key", true),
            ("lib/__pycache__/a.pyc", true),
            ("CVS/Root", false),
            (".env", true),
            (RULES_FILE, false),
        ] {
            assert_eq!(rules.excludes(path.as_ref(), false), expected, "{path}");
        }
        assert!(!Rules::default().excludes("__pycache__".as_ref(), true));
    }

    #[test]
    fn mistakes_are_named_with_their_line() {
        for line in [
            "a",
            "a exlude",
            "a 0999",
            "a +644",
            "a 0664",
            "a 4755",
            "a 0640 root",
            "a 0640 :adm",
            "a 0640 a:b c",
            "!a 0600",
            ". exclude",
            "./a 0600",
            "[a 0600",
        ] {
            let error = Rules::parse(format!("# first\n{line}").as_bytes()).unwrap_err();
            assert_eq!(error.to_string(), "line 2 of .pmxcfs-deploy", "{line}");
        }
    }

    #[test]
    fn pattern_is_added_only_once() {
        let patterns = ["a b".to_owned(), "/c".to_owned()];
        let rules = Rules::parse(b"/c exclude")
            .unwrap()
            .excluding(&patterns)
            .unwrap();
        assert_eq!(rules.text(), Some("/c exclude\na\\ b exclude\n"));
        assert_eq!(rules.excluding(&patterns).unwrap().text(), rules.text());
        rules.excluding(&["a\n* 0644".to_owned()]).unwrap_err();
    }
}
