//! Counts the bytes that a deploy reads from the disk and writes to it. The revisions of these nodes are in memory.

use std::fs;

use super::nodes::Nodes;
use crate::{commands::deploy::progress::Ending, options::DeployOptions};

const FILES: usize = 50;
const SIZE: usize = 10_000;

/// How often this thread has read and written all files during `work`, rounded.
fn passes(work: impl FnOnce()) -> [usize; 2] {
    let bytes = || {
        let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
        ["rchar: ", "wchar: "].map(|key| {
            let count = counts.lines().find_map(|line| line.strip_prefix(key));
            count.unwrap().parse::<usize>().unwrap()
        })
    };
    let (before, all) = (bytes(), FILES * SIZE);
    work();
    let after = bytes();
    [0, 1].map(|at| (after[at] - before[at] + all / 2) / all)
}

/// No unit and no check reads the share, so all work is that of the deploy.
fn share_and_files() -> (Nodes, DeployOptions) {
    let mut nodes = Nodes::new();
    fs::create_dir_all(nodes.path("tree/web")).unwrap();
    nodes.share("web", &[]);
    let options = nodes.files("new");
    for number in 0..FILES {
        fs::write(options.directory.join(number.to_string()), [0; SIZE]).unwrap();
    }
    (nodes, options)
}

/// Those of the second node's watch, until it rests.
fn passes_of_turn(nodes: &mut Nodes, options: &DeployOptions) -> [usize; 2] {
    let pointer = nodes.begin(options);
    let counted = passes(|| nodes.settle_on(&[1]));
    nodes.settle();
    assert_eq!(nodes.ending(&pointer), Some(Ending::Deployed));
    counted
}

#[test]
fn turn_passes_over_the_files_no_more_often_than_it_must() {
    let (mut nodes, options) = share_and_files();
    // It stages new files, and copies them from there.
    assert_eq!(passes_of_turn(&mut nodes, &options), [1, 2]);
    fs::write(options.directory.join("conf"), "changed").unwrap();
    // It knows the good files, and reads at most those of the copy, while they are too new for their times to tell.
    let [reads, writes] = passes_of_turn(&mut nodes, &options);
    assert!(reads <= 1 && writes == 0, "{reads} {writes}");
}

#[test]
fn command_stages_nothing_without_a_check() {
    let (mut nodes, options) = share_and_files();
    assert_eq!(passes(|| drop(nodes.command(&options).unwrap())), [1, 0]);
}
