//! Tests of the five readings of a list of steps.

use std::fs;

use super::{Break, Fake};
use crate::change::step::{Change, FailedChange, Node, Step, plan, run};
use crate::change::{begin, undo};
use crate::error::{CommandError, CommandResult};
use crate::host::undo::journal;

/// In place of a failing step: the journal cannot be removed after the second file.
const BLOCKED_JOURNAL: usize = 10;

/// Writes two files, and notifies another node between them.
struct Example<'a> {
    node: Node<'a>,
    /// The step that fails.
    fails_at: usize,
    log: Vec<&'static str>,
}

impl<'a> Change<'a> for Example<'a> {
    fn steps(&self) -> Vec<Step<'a, Self>> {
        let write = |description: &'static str, number: usize| {
            Step::new(description, move |it: &mut Self, transaction| {
                let path = it.node.host.paths.at(format!("root/{number}"));
                transaction.replace(&path, b"new", 0o600)?;
                it.log.push(description);
                it.end(number)
            })
        };
        vec![
            write("write the first file", 0),
            Step::repeatable("tell the other node", |it: &mut Self| {
                it.log.push("tell");
                it.end(1)
            })
            .undone_by(|it| {
                // The first file is still there, the second one is gone.
                let paths = &it.node.host.paths;
                assert!(paths.at("root/0").exists() && !paths.at("root/2").exists());
                it.log.push("take it back");
            }),
            write("write the second file", 2),
            Step::repeatable("finish", |it: &mut Self| it.end(3)).irreversible(),
        ]
    }
}

impl Example<'_> {
    fn end(&self, number: usize) -> CommandResult {
        if (number, self.fails_at) == (2, BLOCKED_JOURNAL) {
            let directory = journal::directory(&self.node.host.paths);
            let journal = directory.join("journal.json");
            fs::remove_file(&journal).unwrap();
            fs::create_dir(&journal).unwrap();
        }
        match number == self.fails_at {
            true => Err(CommandError::failed("broken")),
            false => Ok(()),
        }
    }
}

fn example(node: &Fake, fails_at: usize) -> (Result<(), FailedChange>, Vec<&'static str>) {
    let mut example = Example {
        node: node.node(),
        fails_at,
        log: Vec::new(),
    };
    assert_eq!(plan(&example).len(), 4);
    let ended = run(example.node, "pvecm example", &mut example, None);
    (ended, example.log)
}

fn files(node: &Fake) -> usize {
    let entries = fs::read_dir(node.host.paths.at("root")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).count()
}

#[test]
fn run_undoes_steps_in_reverse() {
    let (first, second) = ("write the first file", "write the second file");
    for (fails_at, wanted) in [
        (0, &[first][..]),
        (1, &[first, "tell", "take it back"]),
        (2, &[first, "tell", second, "take it back"]),
    ] {
        let node = Fake::new();
        let (ended, log) = example(&node, fails_at);
        assert_eq!(ended.unwrap_err().left, Some(Vec::new()));
        assert_eq!((log.as_slice(), files(&node)), (wanted, 0));
    }
}

#[test]
fn final_step_keeps_changes_despite_failure() {
    let node = Fake::new();
    let (ended, log) = example(&node, 3);
    assert_eq!(ended.unwrap_err().left, None);
    assert_eq!((log.len(), files(&node)), (3, 2));
    let (ended, _) = example(&node, usize::MAX);
    ended.unwrap();
}

#[test]
fn failed_commit_undoes_no_step() {
    let node = Fake::new();
    let (ended, log) = example(&node, BLOCKED_JOURNAL);
    assert_eq!(ended.unwrap_err().left, None);
    assert_eq!(log.last(), Some(&"write the second file"));
    assert_eq!(files(&node), 2);
}

#[test]
fn killed_change_is_undone_from_journal() {
    // Before the second file, and after it.
    for point in [2, 3] {
        let node = Fake::new();
        node.break_at(Break::Killed(point));
        assert!(node.run(|| example(&node, usize::MAX)).is_none());
        assert_eq!(files(&node), point - 1);
        let steps = undo::plan(&node.host, false).unwrap();
        assert_eq!(steps.len(), point - 1);
        drop(begin(&node.host).unwrap());
        assert_eq!(files(&node), 0);
    }
}
