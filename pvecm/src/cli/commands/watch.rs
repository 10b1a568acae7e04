//! `watch`: reports when a problem of the cluster begins or ends.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use corosync_os::text::{ShellCommand, printable};
use pmxcfs_client::watch::run_with_input;
use serde_json::json;

use crate::change::need_root;
use crate::cli::WatchArgs;
use crate::doctor::monitor::Monitor;
use crate::error::{CommandError, CommandResult};
use crate::host::health::{Health, Kind, Problem, UNCHECKED};
use crate::host::terminal::output::{Format, notice, show_as_is};
use crate::host::{Host, advice, unix_time, wait};

/// Polling interval. Corosync announces changes of quorum, but not those of links.
const INTERVAL: Duration = Duration::from_secs(1);

/// Number of polls that a problem has to last if a change or a boot also causes it for a moment.
const GRACE: u32 = 30;

/// Kind, node, title, and whether packets are lost.
type Key = (Kind, String, String, bool);
type Problems = BTreeMap<Key, Problem>;

/// Follows the problems. One begins or ends when two polls in a row agree, so that a ring that
/// merely forms again is not reported.
#[derive(Debug, Default)]
struct Follower {
    open: Problems,
    last: Option<Problems>,
    /// How many more polls each problem has to last.
    waits: BTreeMap<Key, u32>,
}

impl Follower {
    /// The problems that have begun (`true`) or ended.
    fn follow(&mut self, problems: &[Problem]) -> Vec<(bool, Problem)> {
        let keyed = |it: &Problem| {
            (
                (it.kind, it.node.clone(), it.note.title.clone(), it.is_lossy),
                it.clone(),
            )
        };
        // Of several with one key, the most urgent one stays.
        let now: Problems = problems.iter().rev().map(keyed).collect();
        let wait = |(key, problem): (&Key, &Problem)| {
            let polls = match self.waits.get(key) {
                Some(left) => left.saturating_sub(1),
                None if self.last.is_none() => 0,
                None if problem.may_pass => GRACE,
                None => 1,
            };
            (key.clone(), polls)
        };
        self.waits = now.iter().map(wait).collect();
        let last = self.last.take().unwrap_or_else(|| now.clone());
        // While this node cannot look, nothing is known to have ended.
        let is_blind = now
            .values()
            .chain(last.values())
            .any(|it| it.note.is_failure && !matches!(it.kind, Kind::Quorum | Kind::Guest));
        // Nor are the links and the mount of a node that is offline looked at, or any mount without quorum.
        let is_hidden = |problem: &Problem| {
            let hides = |it: &Problem| match (it.kind, problem.kind) {
                (Kind::Node, Kind::Link | Kind::Mount) => it.node == problem.node,
                (Kind::Quorum, Kind::Mount) => !problem.note.is_failure,
                (Kind::Risk, Kind::Risk) => it.note.title == UNCHECKED,
                _ => false,
            };
            now.values().chain(last.values()).any(hides)
        };
        let mut changes = Vec::new();
        self.open.retain(|key, problem| {
            let lasts = now.contains_key(key)
                || last.contains_key(key)
                || is_hidden(problem)
                || is_blind && !problem.note.is_failure;
            changes.extend((!lasts).then(|| (false, problem.clone())));
            lasts
        });
        for (key, problem) in now
            .iter()
            .filter(|(key, _)| self.waits.get(key) == Some(&0))
        {
            if self.open.insert(key.clone(), problem.clone()).is_none() {
                changes.push((true, problem.clone()));
            }
        }
        self.last = Some(now);
        changes
    }
}

/// Watches until the process is ended.
pub(crate) fn run(host: &Host, args: &WatchArgs) -> CommandResult {
    need_root()?;
    let (mut monitor, mut follower) = (Monitor::new(host, false), Follower::default());
    loop {
        let health = monitor.look().health;
        let changes = follower.follow(&health.problems);
        let lines = changes.iter().map(|it| line(args.output_format, it));
        let text: String = lines.collect();
        match args.command.split_first() {
            _ if text.is_empty() => {}
            Some((program, args)) => run_command(program, args, &health, &text)?,
            None => show_as_is(&text)?,
        }
        wait::pause(INTERVAL);
    }
}

fn line(format: Format, (has_begun, problem): &(bool, Problem)) -> String {
    let event = if *has_begun { "problem" } else { "resolved" };
    let Problem {
        kind, node, note, ..
    } = problem;
    if format == Format::Json {
        let mut value = json!(problem);
        advice::add_to(&mut value);
        (value["event"], value["time"]) = (event.into(), unix_time().as_secs().into());
        return format!("{value}\n");
    }
    let kind: &str = (*kind).into();
    let remedy = if *has_begun {
        format!("; {}", note.remedy)
    } else {
        String::new()
    };
    printable(&format!("{event} {kind} {node}: {}{remedy}\n", note.what)).into_owned()
}

/// Runs the user's command with the changes as its input.
fn run_command(program: &str, args: &[String], health: &Health, text: &str) -> CommandResult {
    let mut command = Command::new(program);
    command.env(
        "PVECM_HEALTH",
        json!(health.level).as_str().unwrap_or_default(),
    );
    command.env("PVECM_SUMMARY", &health.sentence);
    let shown = ShellCommand::program(program);
    let status = run_with_input(command.args(args), text.as_bytes())
        .map_err(|error| CommandError::failed(format!("cannot run {shown}: {error}")))?;
    if !status.success() {
        notice(&format!(
            "warning: {shown} failed ({status}) for:\n{}",
            text.trim_end()
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::replication::Note;

    #[test]
    fn risk_counts_once_it_outlasts_reload() {
        let risk = [Problem::new(Kind::Risk, "n1", Note::new(false, "", "", ""))];
        let mut follower = Follower::default();
        for _ in 0..2 {
            assert_eq!(follower.follow(&[]), []);
            assert!((0..GRACE).all(|_| follower.follow(&risk).is_empty()));
        }
        assert_eq!(follower.follow(&risk).len(), 1);
        let blind = [Problem::new(
            Kind::Risk,
            "n1",
            Note::new(false, UNCHECKED, "", ""),
        )];
        assert!((0..3).all(|_| follower.follow(&blind).is_empty()));
        assert_eq!(Follower::default().follow(&risk).len(), 1);
    }

    #[test]
    fn problem_counts_after_two_looks() {
        let problem = |kind, is_failure| {
            Problem::new(kind, "n2", Note::new(is_failure, "title", "what", "remedy"))
        };
        let offline: &[Problem] = &[problem(Kind::Node, false)];
        let blind: &[Problem] = &[problem(Kind::Messaging, true)];
        let link: &[Problem] = &[problem(Kind::Link, false)];
        let lossy: &[Problem] = &[Problem {
            is_lossy: true,
            ..problem(Kind::Link, false)
        }];
        let mount: &[Problem] = &[problem(Kind::Mount, false)];
        let no_quorum: &[Problem] = &[problem(Kind::Quorum, true)];
        let begins = "problem node n2: what; remedy\n";
        let mut follower = Follower::default();
        for (look, told) in [
            (offline, begins),
            (&[], ""),
            (offline, ""),
            (&[], ""),
            (&[], "resolved node n2: what\n"),
            (offline, ""),
            (offline, begins),
            (blind, ""),
            (blind, "problem messaging n2: what; remedy\n"),
            (&[], ""),
            (&[], "resolved messaging n2: what\nresolved node n2: what\n"),
            (link, ""),
            (link, "problem link n2: what; remedy\n"),
            (lossy, ""),
            (
                lossy,
                "resolved link n2: what\nproblem link n2: what; remedy\n",
            ),
            (offline, ""),
            (offline, begins),
            (mount, ""),
            (
                mount,
                "resolved node n2: what\nresolved link n2: what\nproblem mount n2: what; remedy\n",
            ),
            (no_quorum, ""),
            (no_quorum, "problem quorum n2: what; remedy\n"),
        ] {
            let changes = follower.follow(look);
            let lines = changes.iter().map(|it| line(Format::Text, it));
            assert_eq!(lines.collect::<String>(), told);
        }
    }
}
