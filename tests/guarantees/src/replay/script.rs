//! The language of scripts.
//!
//! A file has any number of scripts, and `#` begins a comment. `N` is the number of a node, paths
//! are relative to `/etc/pve`, and a text has no spaces.
//!
//! - `cluster 2`, `3`, `4`, `2+two_node`, `2+qdevice` or `2+unequal` begins a script, with all
//!   nodes in sync.
//! - `stop N` and `kill N` send `SIGTERM` and `SIGKILL` to `pmxcfs`. `start N` starts it, and
//!   `local N` does so with `-l`.
//! - `shutdown N` stops the quorum device, the messaging daemon and `pmxcfs`, in the order of their
//!   units.
//! - `power-loss N` ends all processes; written data is kept.
//! - `boot N` starts the messaging daemon and the quorum device, and `pmxcfs` once the ring has
//!   formed.
//! - `cut N` isolates a node, also from qnetd. `heal` reconnects all.
//! - `force N` runs `pvecm expected` with the votes that are present; if it suspends the vote of a
//!   quorum device, that ends until the next boot.
//! - `stop-waiting N` runs that command of `pmxcfs` on a node that may have missed changes, and so
//!   is read-only. It does nothing to a daemon that never waits.
//! - `stall N` suspends `pmxcfs`, and `resume N` lets it run again.
//! - `watchdog N` treats a stall as a deadlock: it kills `pmxcfs` 20 s after the stall began, and
//!   starts it 1 s later. The C daemon is killed at the same moment.
//! - `run N VMID` and `halt N VMID` start and end a process whose PID is in
//!   `/run/qemu-server/VMID.pid`.
//! - `image N` copies `/var/lib/pve-cluster`. `restore N` puts that copy back, and `wipe N` empties
//!   the directory; for these two, `pmxcfs` must not be running.
//! - After `release N`, `peer N` or `own N`, the node's next start runs the daemon in
//!   `PMXCFS_RELEASE_BIN` or `PMXCFS_PEER_BIN`, or the one under test. It must not be running.
//! - `call N CALL = RESULT` makes a call. The result is `ok`, the name of an errno, `refused` for
//!   any error, or `*`.
//! - `see N writable PATH=TEXT ...` and `see N read-only ...` wait until the node shows this. The
//!   text `/` is a directory, and `-` is nothing.
//! - `conflicts N COUNT` waits until `pmxcfs conflicts` lists that many. That line is not compared
//!   with the peer.
//!
//! A call is `mkdir PATH`, `create PATH TEXT` (with `O_EXCL`), `save PATH TEXT` (a temporary file
//! and a rename), `append PATH TEXT` (a read, if the file exists, and a save), `rename FROM TO`,
//! `remove PATH`, `fsync PATH` or `refresh PATH` (sets the time, which only the holder of a lock
//! can do).
//!
//! After an event, and after a node's last call in a row, the replayer waits for rest, unless the
//! line begins with `&`. At rest, the rings have the expected members, and the daemons of each are
//! in sync, unless one of them stalls. With quorum, they also have write bits, nothing to merge,
//! and equal trees, unless one of them says why it is read-only.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};

/// The nodes of a cluster and their votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `2`, `3`, `4`: one vote each.
    Plain(usize),
    /// `2+two_node`, which implies `wait_for_all`.
    TwoNode,
    /// `2+qdevice`: the server has its own host.
    QDevice,
    /// `2+unequal`: n1 has two votes.
    Unequal,
}

impl Layout {
    pub(super) fn nodes(self) -> usize {
        match self {
            Self::Plain(nodes) => nodes,
            Self::TwoNode | Self::QDevice | Self::Unequal => 2,
        }
    }

    fn parse(word: &str) -> Result<Self> {
        Ok(match (word, word.parse()) {
            ("2+two_node", _) => Self::TwoNode,
            ("2+qdevice", _) => Self::QDevice,
            ("2+unequal", _) => Self::Unequal,
            (_, Ok(nodes @ 2..=9)) => Self::Plain(nodes),
            _ => bail!("expected 2 to 9 nodes, '2+two_node', '2+qdevice' or '2+unequal'"),
        })
    }
}

/// A cluster, and what happens to it.
#[derive(Clone, Debug)]
pub struct Script {
    /// Number of the line `cluster`.
    pub number: usize,
    /// The cluster.
    pub layout: Layout,
    /// The other lines.
    pub lines: Vec<Line>,
}

/// An event or an expectation.
#[derive(Clone, Debug)]
pub struct Line {
    number: usize,
    text: String,
    /// Whether the cluster comes to rest afterwards.
    pub(super) rests: bool,
    pub(super) step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Event(usize, Event),
    Heal,
    Call(usize, Call, Outcome),
    See(usize, View),
    Conflicts(usize, usize),
}

/// What happens to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Stop,
    Kill,
    Start,
    Local,
    Shutdown,
    PowerLoss,
    Boot,
    Cut,
    Force,
    StopWaiting,
    Stall,
    Resume,
    Watchdog,
    Run(u32),
    Halt(u32),
    Wipe,
    Image,
    Restore,
    Install(Build),
}

/// Which pmxcfs a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Build {
    Own,
    Release,
    Peer,
}

/// What a client does, with paths in the mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Mkdir(String),
    Create(String, String),
    Save(String, String),
    Append(String, String),
    Rename(String, String),
    Remove(String),
    Fsync(String),
    Refresh(String),
}

/// The expected result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// `ok`, or the name of an errno.
    Exactly(String),
    Refused,
    Any,
}

/// What a node shows: its write bits, and for some paths the content, `/` for a directory or `-` for nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct View {
    pub(super) is_writable: bool,
    pub(super) entries: Vec<(String, String)>,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.number, self.text)
    }
}

/// The scripts in a text.
///
/// # Errors
/// The first line that is not valid.
pub fn parse(text: &str) -> Result<Vec<Script>> {
    let mut scripts: Vec<Script> = Vec::new();
    for (number, text) in significant(text) {
        if let Some(word) = text.strip_prefix("cluster ") {
            let layout = Layout::parse(word.trim()).with_context(|| format!("line {number}"))?;
            scripts.push(Script {
                number,
                layout,
                lines: Vec::new(),
            });
            continue;
        }
        let script = scripts.last_mut();
        let script = script.with_context(|| format!("line {number}: expected 'cluster'"))?;
        script.lines.push(Line::parse(number, text, script.layout)?);
    }
    Ok(scripts)
}

/// The lines that have more than a comment, with their numbers.
pub(super) fn significant(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().map(|line| {
        let line = line.split_once(" #").map_or(line, |(before, _)| before);
        line.trim()
    });
    (1..)
        .zip(lines)
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

impl Line {
    pub(super) fn parse(number: usize, text: &str, layout: Layout) -> Result<Self> {
        let hasty = text.strip_prefix('&');
        let words: Vec<_> = hasty.unwrap_or(text).split_whitespace().collect();
        let step = Step::parse(&words, layout).with_context(|| format!("line {number}: {text}"))?;
        Ok(Self {
            number,
            text: text.to_owned(),
            rests: hasty.is_none(),
            step,
        })
    }
}

impl Step {
    fn parse(words: &[&str], layout: Layout) -> Result<Self> {
        let (verb, node, more) = match words {
            ["heal"] => return Ok(Self::Heal),
            [verb, node, more @ ..] => (*verb, node.parse().unwrap_or(0), more),
            _ => bail!("expected a verb and a node"),
        };
        ensure!((1..=layout.nodes()).contains(&node), "no such node");
        Ok(match (verb, more) {
            ("call", [call @ .., "=", outcome]) => {
                Self::Call(node, Call::parse(call)?, Outcome::parse(outcome)?)
            }
            ("see", [mode @ ("writable" | "read-only"), entries @ ..]) => {
                let entry = |entry: &&str| {
                    let (path, text) = entry.split_once('=').context("expected PATH=TEXT")?;
                    Ok((inside(path)?, text.to_owned()))
                };
                let view = View {
                    is_writable: *mode == "writable",
                    entries: entries.iter().map(entry).collect::<Result<_>>()?,
                };
                Self::See(node, view)
            }
            ("conflicts", [count]) => Self::Conflicts(node, count.parse()?),
            ("run", [id]) => Self::Event(node, Event::Run(id.parse()?)),
            ("halt", [id]) => Self::Event(node, Event::Halt(id.parse()?)),
            (_, []) => Self::Event(node, Event::parse(verb)?),
            _ => bail!("unknown verb, or wrong arguments"),
        })
    }
}

impl Event {
    fn parse(verb: &str) -> Result<Self> {
        Ok(match verb {
            "stop" => Self::Stop,
            "kill" => Self::Kill,
            "start" => Self::Start,
            "local" => Self::Local,
            "shutdown" => Self::Shutdown,
            "power-loss" => Self::PowerLoss,
            "boot" => Self::Boot,
            "cut" => Self::Cut,
            "force" => Self::Force,
            "stop-waiting" => Self::StopWaiting,
            "stall" => Self::Stall,
            "resume" => Self::Resume,
            "watchdog" => Self::Watchdog,
            "wipe" => Self::Wipe,
            "image" => Self::Image,
            "restore" => Self::Restore,
            "own" => Self::Install(Build::Own),
            "release" => Self::Install(Build::Release),
            "peer" => Self::Install(Build::Peer),
            _ => bail!("unknown event"),
        })
    }
}

impl Call {
    fn parse(words: &[&str]) -> Result<Self> {
        Ok(match *words {
            ["mkdir", path] => Self::Mkdir(inside(path)?),
            ["create", path, text] => Self::Create(inside(path)?, text.to_owned()),
            ["save", path, text] => Self::Save(inside(path)?, text.to_owned()),
            ["append", path, text] => Self::Append(inside(path)?, text.to_owned()),
            ["rename", from, to] => Self::Rename(inside(from)?, inside(to)?),
            ["remove", path] => Self::Remove(inside(path)?),
            ["fsync", path] => Self::Fsync(inside(path)?),
            ["refresh", path] => Self::Refresh(inside(path)?),
            _ => bail!("unknown call, or wrong arguments"),
        })
    }
}

impl Outcome {
    fn parse(word: &str) -> Result<Self> {
        Ok(match word {
            "*" => Self::Any,
            "refused" => Self::Refused,
            _ if word == "ok" || word.starts_with('E') => Self::Exactly(word.to_owned()),
            _ => bail!("expected 'ok', 'refused', '*' or the name of an errno"),
        })
    }
}

/// Scripts are played as root, so their paths must stay in the mount.
fn inside(path: &str) -> Result<String> {
    let is_plain = |name| !["", ".."].contains(&name);
    ensure!(
        path.split('/').all(is_plain),
        "'{path}' is not a plain relative path"
    );
    Ok(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_parsed() {
        let text =
            "# two\ncluster 3\n\n  &kill 3 # now\ncluster 2+unequal\nsee 1 read-only a/b=x=y c=-";
        let [first, second] = &parse(text).unwrap()[..] else {
            panic!("not two scripts");
        };
        assert_eq!((first.number, first.layout), (2, Layout::Plain(3)));
        assert_eq!(first.lines[0].to_string(), "line 4: &kill 3");
        assert!(!first.lines[0].rests && second.lines[0].rests);
        let view = View {
            is_writable: false,
            entries: vec![("a/b".into(), "x=y".into()), ("c".into(), "-".into())],
        };
        assert_eq!(second.lines[0].step, Step::See(1, view));
    }

    #[test]
    fn invalid_line_is_named() {
        let calls = [
            "mkdir a",
            "mkdir /a = ok",
            "remove ../a = *",
            "fsync a = no",
        ];
        let calls = calls.map(|call| format!("call 1 {call}"));
        let others = ["stop 3", "stop", "stop 1 2", "see 1 a=b", "cluster 1"];
        let others = others.into_iter().chain(["run 1", "run 1 a", "halt 1 -1"]);
        for line in calls.iter().map(String::as_str).chain(others) {
            let error = parse(&format!("cluster 2\n{line}")).unwrap_err();
            assert!(error.to_string().starts_with("line 2"), "{line}");
        }
        assert!(parse("heal").is_err());
    }
}
