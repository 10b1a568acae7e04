//! Blocking calls to many peers at once, so that their time limits do not add up.

use std::thread::{self, Builder};

/// Runs `work` for each item in a thread of its own, or in this thread if none can be started.
/// The results are in the order of the items; a thread that has panicked has none.
pub(crate) fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<Option<R>> {
    let work = &work;
    thread::scope(|scope| {
        let start = |item| (item, Builder::new().spawn_scoped(scope, move || work(item)));
        let threads: Vec<_> = items.iter().map(start).collect();
        let results = threads.into_iter().map(|(item, thread)| match thread {
            Ok(thread) => thread.join().ok(),
            Err(_) => Some(work(item)),
        });
        results.collect()
    })
}
