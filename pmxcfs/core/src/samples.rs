//! Samples that are not written yet: all of them while there is room, then the newest of each key.

use std::{
    collections::BTreeMap,
    sync::{Arc, Condvar, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use corosync_os::locks::Unpoisoned as _;

/// Maximum size of all keys and lines together, in bytes. Samples of 17,000 guests take 4 MB.
const SIZE_MAX: usize = 32 << 20;

/// Above this size a line replaces the older ones of its key, so that room stays for other keys.
const BACKLOG_MAX: usize = SIZE_MAX / 2;

/// What a line costs besides its text and key, in bytes.
const OVERHEAD: usize = 2 * size_of::<Bytes>();

/// Lines by key, oldest first.
pub type Lines = BTreeMap<Bytes, Vec<Bytes>>;

/// Takes samples from the status group and never makes it wait for a disk.
#[derive(Clone, Debug, Default)]
pub struct Samples(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: Lines,
    size: usize,
    dropped: u64,
    closed: bool,
}

impl State {
    fn add(&mut self, key: Bytes, line: Bytes) {
        let cost = |line: &Bytes| key.len() + line.len() + OVERHEAD;
        let mut size = self.size + cost(&line);
        let older = self.lines.get_mut(&key).filter(|_| size > BACKLOG_MAX);
        size -= older
            .iter()
            .flat_map(|it| it.iter())
            .map(cost)
            .sum::<usize>();
        if size > SIZE_MAX {
            self.dropped += 1;
            return;
        }
        self.dropped += older.map_or(0, |older| std::mem::take(older).len() as u64);
        self.size = size;
        self.lines.entry(key).or_default().push(line);
    }
}

impl Samples {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unpoisoned()
    }

    /// Adds a line of a key. `key` is without `rrd/`.
    pub(crate) fn push(&self, key: Bytes, line: Bytes) {
        let mut state = self.lock();
        let was_empty = state.lines.is_empty();
        state.add(key, line);
        if was_empty {
            self.0.changed.notify_one();
        }
    }

    /// Returns lines that could not be written, oldest first. They go before those that came since.
    pub fn put_back(&self, lines: impl IntoIterator<Item = (Bytes, Bytes)>) {
        let mut lines = lines.into_iter().peekable();
        if lines.peek().is_none() {
            return;
        }
        let mut state = self.lock();
        state.size = 0;
        let newer = pairs(std::mem::take(&mut state.lines));
        for (key, line) in lines.chain(newer) {
            state.add(key, line);
        }
    }

    /// Waits for a line, and then for `gather` for more; returns `None` once the queue is closed.
    pub fn take(&self, gather: Duration) -> Option<Lines> {
        let changed = &self.0.changed;
        let mut state = changed
            .wait_while(self.lock(), |state| state.lines.is_empty() && !state.closed)
            .unpoisoned();
        if !state.closed {
            state = changed
                .wait_timeout_while(state, gather, |state| !state.closed)
                .unpoisoned()
                .0;
        }
        state.size = 0;
        (!state.closed).then(|| std::mem::take(&mut state.lines))
    }

    /// Number of samples since the last call for which there was no room.
    pub fn take_dropped(&self) -> u64 {
        std::mem::take(&mut self.lock().dropped)
    }

    /// Ends the queue, and wakes whoever waits on it.
    pub fn close(&self) {
        self.lock().closed = true;
        self.0.changed.notify_all();
    }

    /// Whether the queue has ended.
    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }
}

/// Each line with its key.
pub fn pairs(lines: Lines) -> impl Iterator<Item = (Bytes, Bytes)> {
    lines
        .into_iter()
        .flat_map(|(key, lines)| lines.into_iter().map(move |line| (key.clone(), line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lines_of_key_stay_in_order() {
        let samples = Samples::default();
        samples.push("a".into(), "1".into());
        samples.push("b".into(), "1".into());
        samples.push("a".into(), "2".into());
        let taken = samples.take(Duration::ZERO).unwrap();
        samples.push("a".into(), "3".into());
        samples.put_back(pairs(taken));
        let taken = samples.take(Duration::ZERO).unwrap();
        assert_eq!(taken[&b"a"[..]], ["1", "2", "3"]);
        assert_eq!(taken[&b"b"[..]], ["1"]);
        assert_eq!(samples.take_dropped(), 0);
    }

    #[test]
    fn backlog_gives_way_to_newest_line() {
        let samples = Samples::default();
        let line = |number: u8| Bytes::from(vec![number; 1 << 20]);
        (0..40).for_each(|number| samples.push("a".into(), line(number)));
        let taken = samples.take(Duration::ZERO).unwrap();
        assert!(taken[&b"a"[..]].iter().map(|line| line[0]).eq(30..40));
        assert_eq!(samples.take_dropped(), 30);
    }

    #[test]
    fn full_queue_drops_new_keys_and_counts() {
        let samples = Samples::default();
        let line = Bytes::from(vec![b'1'; 1 << 20]);
        for key in 0_u8..40 {
            samples.push(Bytes::copy_from_slice(&[key]), line.clone());
        }
        samples.push(Bytes::from_static(&[0]), "new".into());
        assert_eq!(samples.take_dropped(), 10);
        assert_eq!(samples.take_dropped(), 0);
        let taken = samples.take(Duration::ZERO).unwrap();
        assert_eq!(taken.len(), 31);
        assert_eq!(taken[&[0][..]], ["new"]);
        samples.put_back(pairs(taken));
        samples.push("x".into(), line);
        assert_eq!(samples.take(Duration::ZERO).unwrap().len(), 32);
    }

    #[test]
    fn closed_queue_ends_waiting_reader() {
        let samples = Samples::default();
        let reader = samples.clone();
        let reader = std::thread::spawn(move || reader.take(Duration::from_secs(600)));
        samples.push("a".into(), "1".into());
        samples.close();
        assert_eq!(reader.join().unwrap(), None);
        assert!(samples.is_closed());
    }
}
