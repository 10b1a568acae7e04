//! What was acknowledged is kept and seen: one test for each way in which that is easily lost.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use serde_json::Value;
use tests::expect::await_ok;
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::conflicts::await_merged;
use tests::lab::corosync::Settings;
use tests::lab::pve2::Service;
use tests::or_skip;
use tests::threads::in_parallel;

use crate::ending::await_token_away;
use crate::support::{NODES, guest, three_nodes, three_nodes_with, write};

/// No node keeps an idle token for that long.
const HOLD: Duration = Duration::from_millis(200);

/// Repeats a change on node 1, which is isolated just as it gets the token. Returns how many were
/// acknowledged; the other nodes have gone on by then.
fn until_cut(
    cluster: &mut Cluster,
    change: impl Fn(&Path, usize) -> io::Result<()> + Sync,
) -> usize {
    let root = cluster.path(1, "");
    files::unshared(|| change(&root, 0)).unwrap();
    let Cluster { lab, corosync, .. } = cluster;
    // The token waits at the node before it.
    let before = corosync[2].as_ref().unwrap().program();
    before.freeze().unwrap();
    let repeat = || {
        let mut results = (1..).map(|number| (number, change(&root, number)));
        results.find(|(_, result)| result.is_err()).unwrap()
    };
    await_token_away(lab.host(1), HOLD);
    let (count, last) = thread::scope(|scope| {
        let writer = scope.spawn(|| files::unshared(repeat));
        for other in [2, 3] {
            lab.lose(1, other, None, 100).unwrap();
        }
        before.thaw().unwrap();
        writer.join().unwrap()
    });
    let errno = files::errno(last);
    assert!(matches!(errno, Errno::EBUSY | Errno::EACCES), "{errno}");
    cluster.lab.isolate(1).unwrap();
    cluster.await_online(2, 2).unwrap();
    count
}

/// Three nodes with enough time for the steps of [`until_cut`].
fn patient_nodes() -> Option<Cluster> {
    let mut settings = Settings::new(3);
    settings.token = Duration::from_secs(2);
    settings.totem = vec![format!("hold: {}", HOLD.as_millis() / 2)];
    three_nodes_with(&settings)
}

fn heal(cluster: &mut Cluster) {
    cluster.lab.heal().unwrap();
    await_merged(cluster).unwrap();
}

#[test]
fn synced_file_of_isolated_node_is_kept() {
    let mut cluster = or_skip!(patient_nodes());
    let count = until_cut(&mut cluster, |root, number| {
        // Without truncation, so that one visit of the token is enough for it.
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(root.join("f"))?;
        file.write_all(number.to_string().as_bytes())?;
        file.sync_all()?;
        files::close(file)
    });
    let check = |cluster: &Cluster, id| {
        let found = fs::read_to_string(cluster.path(id, "f")).unwrap();
        assert!(
            found.parse::<usize>().unwrap() + 1 >= count,
            "{found} of {count}"
        );
    };
    write(&cluster, 2, "meanwhile", "text");
    check(&cluster, 2);
    heal(&mut cluster);
    NODES.into_iter().for_each(|id| check(&cluster, id));
}

#[test]
fn isolated_writer_does_not_undo_guest_move() {
    let mut cluster = or_skip!(patient_nodes());
    files::create_with(&guest(&cluster, 1, 1, 100), b"text").unwrap();
    let [from, to] = [1, 2].map(|node| guest(&cluster, 2, node, 100));
    until_cut(&mut cluster, |root, number| {
        files::replace(&root.join("status"), number.to_string().as_bytes())
    });
    fs::rename(from, to).unwrap();
    heal(&mut cluster);
    for id in NODES {
        assert!(!guest(&cluster, id, 1, 100).exists(), "n{id}");
        assert_eq!(fs::read(guest(&cluster, id, 2, 100)).unwrap(), b"text");
    }
}

#[test]
fn last_lock_of_isolated_node_stays_held() {
    let mut cluster = or_skip!(patient_nodes());
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    let lock = |number: usize| format!("priv/lock/{number}");
    let count = until_cut(&mut cluster, |root, number| {
        fs::create_dir(root.join(lock(number)))
    });
    let again = fs::create_dir(cluster.path(2, lock(count - 1)));
    assert_eq!(files::errno(again), Errno::EEXIST);
}

fn next(id: usize) -> usize {
    id % NODES.len() + 1
}

#[test]
fn closed_file_survives_kill_of_all_daemons() {
    let mut cluster = or_skip!(three_nodes());
    for id in NODES {
        let name = format!("last-{id}");
        // Changes in a row are the ones that a daemon would like to store together.
        for text in ["one", "two", "three", "text"] {
            write(&cluster, id, &name, text);
        }
        for daemon in cluster.pmxcfs.iter().flatten() {
            daemon.program().freeze().unwrap();
        }
        cluster.pmxcfs.fill_with(|| None);
        cluster.corosync.fill_with(|| None);
        // The writer's node is not needed.
        for on in [next(id), next(next(id)), id] {
            if on == id {
                let path = cluster.path(next(id), "meanwhile");
                await_ok(SYNC_DEADLINE, "a majority", || {
                    Ok(files::replace(&path, name.as_bytes())?)
                });
                assert_eq!(fs::read(cluster.path(next(id), &name)).unwrap(), b"text");
            }
            cluster.start_node(on).unwrap();
        }
        cluster.await_in_sync().unwrap();
        assert_eq!(fs::read(cluster.path(id, &name)).unwrap(), b"text");
    }
}

#[test]
fn other_nodes_see_returned_calls_at_once() {
    let cluster = or_skip!(three_nodes());
    let is_listed = |id| {
        let mut entries = fs::read_dir(cluster.path(id, "")).unwrap();
        entries.any(|entry| entry.unwrap().file_name() == "f")
    };
    files::unshared(|| {
        for number in 0..300 {
            let (writer, reader) = (1 + number % 3, 1 + (number + 1 + number / 3 % 2) % 3);
            let (text, path) = (
                number.to_string().repeat(number + 1),
                cluster.path(reader, "f"),
            );
            files::replace(&cluster.path(writer, "f"), text.as_bytes()).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().len(), text.len() as u64);
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
            assert!(is_listed(reader), "{number}");
            if number % 5 == 0 {
                fs::remove_file(cluster.path(writer, "f")).unwrap();
                assert_eq!(files::errno(fs::metadata(&path)), Errno::ENOENT);
                assert!(!is_listed(reader), "{number}");
            }
        }
    });
}

#[test]
fn appends_from_all_nodes_arrive() {
    let cluster = or_skip!(three_nodes());
    files::create_new(&cluster.path(1, "f")).unwrap();
    cluster.await_equal().unwrap();
    let lines = |id| (0..100).map(move |number| format!("n{id} {number}\n"));
    in_parallel(NODES, |id| {
        let path = cluster.path(id, "f");
        let append = || lines(id).try_for_each(|it| files::append(&path, it.as_bytes()));
        files::unshared(append).unwrap();
    });
    cluster.await_equal().unwrap();
    let text = fs::read_to_string(cluster.path(1, "f")).unwrap();
    assert_eq!(text.lines().count(), 300);
    for id in NODES {
        let own = text.split_inclusive('\n');
        let own = own.filter(|line| line.starts_with(&format!("n{id} ")));
        assert!(own.eq(lines(id)), "{text}");
    }
}

/// Each node owns two bytes of a file, and those of the others lie in between.
#[test]
fn edits_from_all_nodes_keep_each_others_bytes() {
    let cluster = or_skip!(three_nodes());
    fs::write(cluster.path(1, "f"), [0; 8]).unwrap();
    cluster.await_equal().unwrap();
    in_parallel(NODES, |id| {
        let (path, places) = (cluster.path(id, "f"), [id, id + 4]);
        let edit = |round| -> io::Result<()> {
            let file = File::options().write(true).open(&path)?;
            for place in places {
                file.write_all_at(&[round], place.try_into().unwrap())?;
            }
            files::close(file)?;
            let text = fs::read(&path)?;
            assert_eq!(places.map(|at| text[at]), [round; 2], "n{id}");
            Ok(())
        };
        files::unshared(|| (1..=100).try_for_each(edit)).unwrap();
    });
    cluster.await_equal().unwrap();
    let text = fs::read(cluster.path(1, "f")).unwrap();
    assert_eq!(text, [0, 100, 100, 100].repeat(2));
}

#[test]
fn edit_gets_through_while_other_nodes_append() {
    let cluster = or_skip!(three_nodes());
    fs::write(cluster.path(1, "f"), "...").unwrap();
    cluster.await_equal().unwrap();
    let is_done = AtomicBool::new(false);
    in_parallel(NODES, |id| {
        let path = cluster.path(id, "f");
        let append = || {
            while !is_done.load(Ordering::Relaxed) {
                files::append(&path, b"x")?;
            }
            Ok(())
        };
        let edit = |round| {
            let file = File::options().write(true).open(&path)?;
            file.write_all_at(&[round], 0)?;
            file.write_all_at(&[round], 2)?;
            files::close(file)
        };
        files::unshared(|| match id {
            1 => {
                let edited = (1..=20).try_for_each(edit);
                is_done.store(true, Ordering::Relaxed);
                edited
            }
            _ => append(),
        })
        .unwrap();
    });
    let text = fs::read(cluster.path(1, "f")).unwrap();
    assert_eq!(text[..3], [20, b'.', 20]);
}

#[test]
fn mount_has_guests_that_service_lists() {
    let cluster = or_skip!(three_nodes());
    let [on_writer, on_reader] = [1, 2].map(|on| NODES.map(|node| guest(&cluster, on, node, 100)));
    files::create_new(&on_writer[0]).unwrap();
    cluster.await_equal().unwrap();
    let mut service = Service::on(cluster.lab.host(2)).unwrap();
    let mut compared = 0;
    thread::scope(|scope| {
        let mover = scope.spawn(|| {
            (0..600).try_for_each(|at| fs::rename(&on_writer[at % 3], &on_writer[(at + 1) % 3]))
        });
        while !mover.is_finished() {
            let list = service.guests().unwrap();
            let guests: Value = serde_json::from_str(&list).unwrap();
            let is_listed = |id: &usize| guests["ids"]["100"]["node"] == format!("n{id}");
            let listed = NODES.into_iter().find(is_listed).unwrap();
            let is_found = on_reader[listed - 1].exists();
            // The list has a version, so it is equal only if the guest has not moved in between.
            if service.guests().unwrap() == list {
                assert!(is_found, "{list}");
                compared += 1;
            }
        }
        mover.join().unwrap().unwrap();
    });
    assert!(compared > 0);
}

#[test]
fn released_lock_is_free_at_once() {
    let cluster = or_skip!(three_nodes());
    fs::create_dir_all(cluster.path(1, "priv/lock")).unwrap();
    cluster.await_equal().unwrap();
    let locks = NODES.map(|id| cluster.path(id, "priv/lock/job"));
    for turn in 0..100 {
        let (own, other) = (&locks[turn % 3], &locks[(turn + 1) % 3]);
        fs::create_dir(own).unwrap();
        assert_eq!(files::errno(fs::create_dir(other)), Errno::EEXIST);
        assert!(other.exists());
        fs::remove_dir(own).unwrap();
    }
}
