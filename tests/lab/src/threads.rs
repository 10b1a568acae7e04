//! Work on several threads. A panic of one of them continues in the caller.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{panic, thread};

/// Does `work` for all items at the same time, and returns the results in their order.
pub fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    in_background(items, |item, _| work(item), || ()).1
}

/// Runs `background` for each item while `work` runs, and returns the results of both. `background`
/// has to return once [`End::is_reached`], which is also the case if `work` panics.
pub fn in_background<I: Send, B: Send, T>(
    items: impl IntoIterator<Item = I>,
    background: impl Fn(I, &End) -> B + Sync,
    work: impl FnOnce() -> T,
) -> (T, Vec<B>) {
    let (end, background) = (&End::default(), &background);
    thread::scope(|scope| {
        let start = |item| scope.spawn(move || background(item, end));
        let threads: Vec<_> = items.into_iter().map(start).collect();
        let result = panic::catch_unwind(panic::AssertUnwindSafe(work));
        end.0.store(true, Ordering::Relaxed);
        let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
        result.and_then(|result| Ok((result, results.collect::<Result<_, _>>()?)))
    })
    .unwrap_or_else(|cause| panic::resume_unwind(cause))
}

/// The end of the work in the foreground.
#[derive(Debug, Default)]
pub struct End(AtomicBool);

impl End {
    /// Whether that work is over.
    pub fn is_reached(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
