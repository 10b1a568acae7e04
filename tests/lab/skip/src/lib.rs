//! The way to skip a test that cannot run on this machine.
//!
//! Such a test prints `skipped: REASON` and returns. [`report_as_ignored`] and `tests/all.sh` count those.

pub mod harness;
pub mod machine;

/// Whether no test may be skipped, so that a machine that should run all cannot pass without them.
fn is_forbidden() -> bool {
    std::env::var_os("PMXCFS_TEST_ALL").is_some()
}

/// Reports that this test is skipped.
///
/// # Panics
/// If `PMXCFS_TEST_ALL` is set.
pub fn report(reason: &str) {
    assert!(!is_forbidden(), "{reason}");
    eprintln!("skipped: {reason}");
}

/// Skips this test from within a function that it calls.
///
/// # Panics
/// Unless [`report_as_ignored`] has given the test its own process.
pub fn exit(reason: &str) -> ! {
    assert!(harness::is_alone(), "{reason}");
    report(reason);
    std::process::exit(0)
}

/// What a test needs, or the answer to whether it can run.
pub trait Setup {
    /// What the test goes on with.
    type Ready;

    /// `None` if the test is skipped.
    fn ready(self) -> Option<Self::Ready>;
}

impl Setup for bool {
    type Ready = ();

    fn ready(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Setup for Option<T> {
    type Ready = T;

    fn ready(self) -> Self {
        self
    }
}

/// Ends the test if its [`Setup`] is `false` or `None`. That setup has said why.
#[macro_export]
macro_rules! or_skip {
    ($setup:expr) => {
        match $crate::Setup::ready($setup) {
            Some(ready) => ready,
            None => return,
        }
    };
}
