//! Random programs get what a local disk gives them. The suite `nodes` runs them in a real cluster. Here they are
//! quicker, and also meet other kernels and a standalone node, whose kernel caches more.

use std::{process::Command, sync::Arc};

use pmxcfs::fs::Fs;
use pmxcfs_core::{
    dcdb::{Applied, Observer, Step},
    memdb::Tree,
};

use crate::common::{Mounted, run};

const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/programs/generate.py");

/// A file system to which all changes are those of another node.
struct Elsewhere(Arc<Fs>);

impl Observer for Elsewhere {
    fn published(&self, old: &Arc<Tree>, new: &Arc<Tree>, step: Step<'_>) {
        let Step::Changes(changes) = step else {
            return self.0.published(old, new, step);
        };
        let foreign = changes.iter().map(|it| Applied {
            change: it.change.clone(),
            own: false,
            author: None,
        });
        self.0
            .published(old, new, Step::Changes(&Vec::from_iter(foreign)));
    }

    fn writability_changed(&self) {
        self.0.writability_changed();
    }
}

fn compare_programs(mounted: &Mounted, count: u32) {
    let other = Mounted::over(Arc::clone(&mounted.backend), 4, |fs| fs);
    let observer = Arc::new(Elsewhere(Arc::clone(&other.fs)));
    mounted.backend.observe(&observer);
    let seed = std::env::var("PMXCFS_TEST_SEED").unwrap_or_else(|_| "1".to_owned());
    let local = tempfile::tempdir().unwrap();
    run(Command::new("python3")
        .args(["-B", GENERATOR])
        .args([mounted.root(), local.path()])
        .arg("--other")
        .arg(other.root())
        .args([format!("--seed={seed}"), format!("--programs={count}")]));
}

#[test]
fn programs_get_what_a_local_disk_gives() {
    for mounted in [Mounted::standalone(), Mounted::new()] {
        compare_programs(&mounted, 20);
    }
}

#[test]
#[ignore = "runs for minutes"]
fn campaign_of_programs_finds_no_difference() {
    for mounted in [Mounted::standalone(), Mounted::new()] {
        compare_programs(&mounted, 1000);
    }
}
