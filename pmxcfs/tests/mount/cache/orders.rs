//! Wherever changes of another node fall between the requests of a read, they leave no wrong size or page behind.

use std::{
    fs::File,
    io::Read,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use pmxcfs::fs::testing::Moment;

use super::{check_version, late::Gate, numbered, read_once};
use crate::common::{Mounted, eventually};

/// How many [`Moment`]s a read has: two each for the lookup and the attributes before and after the open, and one each
/// for the open, the read and the release.
const MOMENTS: usize = 9;

/// By these steps in their numbers, versions grow, shrink or keep their size.
const STEPS: [usize; 3] = [1, 6, 7];

/// A file, and the number of its latest version.
struct Changing {
    mounted: Mounted,
    latest: Arc<AtomicUsize>,
    /// The last handle that was seen open.
    handle: u64,
}

impl Changing {
    fn new() -> Self {
        let mounted = Mounted::new();
        mounted.backend.remote_write("f", &numbered(0));
        Self {
            mounted,
            latest: Arc::default(),
            handle: 0,
        }
    }

    /// Makes a version at each of these moments, counted from now, after calling `before` with the count.
    fn change_at(
        &self,
        at: Vec<usize>,
        step: usize,
        before: impl Fn(usize) + Send + Sync + 'static,
    ) {
        let backend = Arc::downgrade(&self.mounted.backend);
        let (latest, count) = (Arc::clone(&self.latest), Mutex::new(0..));
        self.mounted.backend.intercept(move |_| {
            let mut count = count.lock().unwrap();
            let now = count.next().unwrap();
            before(now);
            if let Some(backend) = backend.upgrade().filter(|_| at.contains(&now)) {
                let next = latest.load(SeqCst) + step;
                backend.remote_write("f", &numbered(next));
                latest.store(next, SeqCst);
            }
        });
    }

    /// Four reads cover the changes, the way back to the kernel's pages, and a read from those.
    fn check_reads(&self, order: &str) {
        for read in 0..4 {
            let least = self.latest.load(SeqCst);
            let text = read_once(&self.mounted.path("f"));
            assert_eq!(check_version(&text, least), Ok(()), "{order}, read {read}");
        }
        self.mounted.backend.intercept(|_| {});
    }

    /// Reads the file, and holds up the release. Returns once the daemon has got that.
    fn read_with_late_release(&mut self) -> Gate {
        let fs = &self.mounted.fs;
        let is_open = |handle: &u64| fs.flush_probe(*handle).is_ok();
        let recent = self.handle + 1..self.handle + 100;
        eventually("the earlier releases", || {
            !recent.clone().any(|it| is_open(&it))
        });
        let mut file = File::open(self.mounted.path("f")).unwrap();
        file.read_to_end(&mut Vec::new()).unwrap();
        self.handle = recent.into_iter().find(is_open).unwrap();
        let gate = Gate::at(&self.mounted, Moment::Request);
        drop(file);
        gate.reached()
    }
}

#[test]
fn reads_are_whole_after_two_changes_at_any_moments() {
    let file = Changing::new();
    for second in 0..2 * MOMENTS {
        for (first, step) in (0..=second).flat_map(|first| STEPS.map(|step| (first, step))) {
            file.change_at(vec![first, second], step, drop);
            file.check_reads(&format!("changes at {first} and {second} by {step}"));
        }
    }
}

/// The kernel does not wait for a release, so a daemon's thread that is not scheduled can get to it at any later time.
#[test]
fn reads_are_whole_after_a_change_and_a_late_release_at_any_moments() {
    skip::own_process!();
    let (mut file, mut steps) = (Changing::new(), STEPS.into_iter().cycle());
    for (change, release) in (0..MOMENTS).flat_map(|at| (0..MOMENTS).map(move |it| (at, it))) {
        let gate = Mutex::new(Some(file.read_with_late_release()));
        let (fs, handle) = (Arc::downgrade(&file.mounted.fs), file.handle);
        let step = steps.next().unwrap();
        file.change_at(vec![change], step, move |now| {
            if let Some(fs) = fs.upgrade().filter(|_| now == release) {
                drop(gate.lock().unwrap().take());
                eventually("the release", || fs.flush_probe(handle).is_err());
            }
        });
        file.check_reads(&format!(
            "change at {change} by {step}, release at {release}"
        ));
    }
}
