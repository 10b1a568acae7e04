//! Compares what a function answers for the paths in `tests/vectors/paths` with a recording.

use std::{env, fs};

use super::vectors;

/// Checks the answer for each path against the file `NAME.txt`, which leaves out the empty answers. With
/// `PMXCFS_RECORD=1`, it writes that file instead.
pub fn check_paths(name: &str, answer: impl Fn(&str) -> String) {
    let mut found = String::new();
    let paths = vectors::text("paths/paths.txt");
    let is_path = |line: &&str| !line.is_empty() && !line.starts_with('#');
    for path in paths.lines().filter(is_path) {
        let answer = answer(path);
        if !answer.is_empty() {
            found.push_str(&format!("{path:<40} {answer}\n"));
        }
    }
    let file = format!("paths/{name}.txt");
    if env::var_os("PMXCFS_RECORD").is_some() {
        fs::write(vectors::path(&file), &found).unwrap();
    }
    let recorded = vectors::text(&file);
    assert!(
        found == recorded,
        "the answers differ from {file}\nrecorded: {:#?}\nnow: {:#?}",
        lines_only_in(&recorded, &found),
        lines_only_in(&found, &recorded)
    );
}

/// An answer that consists of the words that apply.
pub fn words(words: &[(&str, bool)]) -> String {
    let applying = words.iter().filter(|(_, applies)| *applies);
    Vec::from_iter(applying.map(|(word, _)| *word)).join(" ")
}

fn lines_only_in<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    let is_missing = |line: &&str| other.lines().all(|it| it != *line);
    text.lines().filter(is_missing).collect()
}
