//! The event log of a history: the most recent lines, all lines on request, and a hash of
//! everything.

use std::{
    collections::VecDeque,
    fmt,
    hash::{DefaultHasher, Hash, Hasher as _},
};

/// Number of lines kept.
const KEPT: usize = 400;

/// The most recent lines of a history, and the hash of all its events.
#[derive(Debug, Default)]
pub(super) struct Journal {
    hasher: DefaultHasher,
    last: VecDeque<String>,
    /// Whether each line is printed immediately.
    pub(super) is_loud: bool,
}

impl Journal {
    /// Logs a line.
    pub(super) fn log(&mut self, at: u64, node: u32, text: fmt::Arguments<'_>) {
        let us = at / 1000;
        let line = format!("{:5}.{:06} n{node} {text}", us / 1_000_000, us % 1_000_000);
        line.hash(&mut self.hasher);
        if self.is_loud {
            println!("{line}");
        }
        if self.last.len() == KEPT {
            self.last.pop_front();
        }
        self.last.push_back(line);
    }

    /// Adds an event to the hash without logging it.
    pub(super) fn mix(&mut self, event: impl Hash) {
        event.hash(&mut self.hasher);
    }

    /// Returns the hash of all events so far.
    pub(super) fn hash(&self) -> u64 {
        self.hasher.finish()
    }

    /// Returns the most recent lines.
    pub(super) fn lines(&self) -> Vec<String> {
        self.last.iter().cloned().collect()
    }
}
