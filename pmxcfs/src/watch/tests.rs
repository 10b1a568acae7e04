use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use nix::unistd::getegid;
use pmxcfs_client::watch::{
    Event,
    Kind::{self, *},
    SOCKET, TreeWatch, record,
};
use pmxcfs_core::dcdb::Backend as _;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::{
    fs::{Access, testing::MemBackend},
    test_support::{create, delete, mkdir, rename, stamp},
};

struct Daemon {
    dir: TempDir,
    tree: Arc<MemBackend>,
}

impl Daemon {
    fn start() -> Self {
        let (dir, tree) = (TempDir::new().unwrap(), MemBackend::new());
        let daemon = Self { dir, tree };
        let notifier = Notifier::new().unwrap();
        daemon.tree.observe(&notifier);
        let (gid, tree) = (getegid().as_raw(), daemon.tree.snapshot());
        notifier
            .serve(&daemon.socket(), Access::new(gid), tree)
            .unwrap();
        daemon
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join(SOCKET)
    }

    fn watch(&self, paths: &[&str]) -> (TreeWatch, Vec<(Kind, String)>) {
        let paths: Vec<_> = paths.iter().map(|it| it.as_bytes().to_vec()).collect();
        let (watch, present) = TreeWatch::begin(self.socket(), &paths).unwrap();
        (watch, shown(present))
    }
}

fn shown(events: Vec<Event>) -> Vec<(Kind, String)> {
    let show = |event: Event| (event.kind, String::from_utf8(event.path).unwrap());
    events.into_iter().map(show).collect()
}

#[track_caller]
fn expect(watch: &mut TreeWatch, wanted: &[(Kind, &str)]) {
    let found = shown(watch.changes(Some(Duration::from_secs(60))));
    let found: Vec<_> = found.iter().map(|(kind, path)| (*kind, &**path)).collect();
    assert_eq!(found, wanted);
}

#[test]
fn watcher_gets_changes_at_and_below_its_paths() {
    let daemon = Daemon::start();
    let tree = &daemon.tree;
    tree.remote_write("f", b"1");
    let (mut watch, present) = daemon.watch(&["f", "dir"]);
    assert_eq!(present, [(Present, "f".to_owned())]);
    tree.remote_write("directory", b"not watched");
    tree.remote(mkdir("dir"));
    expect(&mut watch, &[(Created, "dir")]);
    tree.remote_write("f", b"2");
    expect(&mut watch, &[(Changed, "f")]);
    tree.remote(rename("f", "dir/a\nb"));
    expect(&mut watch, &[(Created, "dir/a\nb"), (Removed, "f")]);
    assert_eq!(daemon.watch(&["", "dir"]).1.len(), 3);
}

#[test]
fn replaced_tree_reports_only_what_differs() {
    let daemon = Daemon::start();
    daemon.tree.remote_write("stays", b"1");
    daemon.tree.remote_write("goes", b"1");
    let (mut watch, _) = daemon.watch(&[""]);
    daemon.tree.replace(|tree| {
        let old = tree.clone();
        drop(tree.apply(&delete("goes"), stamp(2, 1)));
        tree.continue_counters(&old);
    });
    expect(&mut watch, &[(Removed, "goes")]);
}

#[test]
fn watcher_that_does_not_read_delays_no_other() {
    let daemon = Daemon::start();
    let (mut slow, _) = daemon.watch(&[""]);
    let (mut quick, _) = daemon.watch(&["last"]);
    // More than a socket holds.
    for number in 0..2000 {
        daemon.tree.remote(create(&format!("{number:0>1000}")));
    }
    daemon.tree.remote(create("last"));
    expect(&mut quick, &[(Created, "last")]);
    let mut count = 0;
    while count < 2001 {
        let events = slow.changes(Some(Duration::from_secs(60)));
        assert!(!events.is_empty(), "only {count} events");
        count += events.len();
    }
    assert_eq!(count, 2001);
}

#[test]
fn watchers_that_start_together_all_get_a_large_tree() {
    const FILES: usize = 2000;
    let daemon = Daemon::start();
    daemon.tree.remote(mkdir("d"));
    let name = |number: usize| format!("d/{number:0>1000}");
    (0..FILES).for_each(|number| daemon.tree.remote(create(&name(number))));
    let begin = |_| {
        let mut stream = UnixStream::connect(daemon.socket()).unwrap();
        stream.write_all(b"\0").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut reader = BufReader::new(stream);
        assert!(!reader.fill_buf().unwrap().is_empty());
        reader
    };
    // Together, their first batches exceed the limit of what waits for watchers.
    let readers: Vec<_> = (0..20).map(begin).collect();
    let (mut other, _) = daemon.watch(&[&name(0)]);
    daemon.tree.remote(delete(&name(0)));
    expect(&mut other, &[(Removed, &name(0))]);
    for reader in readers {
        let mut present = std::collections::BTreeSet::new();
        for record in reader
            .split(0)
            .map(Result::unwrap)
            .take_while(|it| !it.is_empty())
        {
            match record::decode(&record).unwrap() {
                (path, Some(_)) => present.insert(path.to_vec()),
                (path, None) => present.remove(path),
            };
        }
        assert!(present.len() == FILES && !present.contains(name(0).as_bytes()));
    }
}

proptest! {
    #[test]
    fn decoded_record_encodes_alike(head in "[-fdx][0-9a-f]{0,17}", path in "[^\0+A-F]*") {
        let text = format!("{head}{path}");
        if let Some((path, state)) = record::decode(text.as_bytes()) {
            prop_assert_eq!(record::encode(path, state), format!("{text}\0").into_bytes());
        }
    }
}
