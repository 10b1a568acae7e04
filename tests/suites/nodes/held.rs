//! A change is answered before the other nodes know that it is committed. No way to read shows the old state there.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::{Mode, fstat};
use tests::expect::{assert_contains, await_ok};
use tests::files;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::direct::{Fault, await_reports};
use tests::lab::pve2::Service;
use tests::lab::shape::Shape;
use tests::lab::{available, needs};
use tests::or_skip;

use crate::support::{guest, write};

/// The commit reaches n2 half of this after the answer, which is time enough to begin a read.
const ROUND_TRIP: Duration = Duration::from_millis(30);

fn held_requests(cluster: &Cluster, id: usize) -> u64 {
    let socket = cluster.lab.host(id).path("/run/pve-cluster/metrics.sock");
    let mut text = String::new();
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut text).unwrap();
    let mut lines = text.lines();
    let count = lines.find_map(|line| line.strip_prefix("pmxcfs_held_requests_total "));
    count.unwrap().parse().unwrap()
}

/// Repeats `round` with new numbers, until a read in it has waited on n2.
fn until_held(cluster: &Cluster, what: &str, mut round: impl FnMut(u32)) {
    let mut numbers = 100..;
    await_ok(SYNC_DEADLINE, what, || {
        let before = held_requests(cluster, 2);
        round(numbers.next().unwrap());
        ensure!(held_requests(cluster, 2) > before, "no read has waited");
        Ok(())
    });
}

/// A text of which each has its own length.
fn text(number: u32) -> Vec<u8> {
    vec![b'x'; number.try_into().unwrap()]
}

fn rewrite(path: &Path, number: u32) {
    files::unshared(|| files::rewrite(path, &text(number))).unwrap();
}

fn two_nodes() -> Option<Cluster> {
    available(&needs::CLUSTER).then(|| Cluster::with_settings(&Shape::Whole(2).settings()).unwrap())
}

/// Two nodes that are far apart, and their mounts.
fn far_apart() -> Option<(Cluster, [PathBuf; 2])> {
    let mut cluster = two_nodes()?;
    write(&cluster, 1, "dir/file", "");
    cluster.lab.set_distance(2, ROUND_TRIP).unwrap();
    let roots = [1, 2].map(|id| cluster.path(id, ""));
    Some((cluster, roots))
}

#[test]
fn names_and_attributes_are_new_after_the_answer() {
    let (cluster, [writer, reader]) = or_skip!(far_apart());
    let (written, read) = (writer.join("dir/file"), reader.join("dir/file"));
    until_held(&cluster, "stat", |number| {
        rewrite(&written, number);
        assert_eq!(fs::metadata(&read).unwrap().len(), u64::from(number));
    });
    until_held(&cluster, "open", |number| {
        files::unshared(|| files::replace(&written, &text(number))).unwrap();
        assert_eq!(fs::read(&read).unwrap(), text(number));
    });
    until_held(&cluster, "a missing name", |number| {
        let name = format!("dir/new-{number}");
        files::create_new(&writer.join(&name)).unwrap();
        assert!(reader.join(&name).exists());
    });
    until_held(&cluster, "a listing", |number| {
        let name = format!("listed-{number}");
        fs::create_dir(writer.join("dir").join(&name)).unwrap();
        let mut names = fs::read_dir(reader.join("dir")).unwrap();
        assert!(names.any(|entry| entry.unwrap().file_name() == *name));
    });
    until_held(&cluster, "a name that is gone", |number| {
        let name = format!("dir/gone-{number}");
        fs::create_dir(writer.join(&name)).unwrap();
        // This shows the directory, so only the read below can wait.
        File::open(&writer).unwrap().sync_all().unwrap();
        fs::metadata(reader.join(&name)).unwrap();
        fs::remove_dir(writer.join(&name)).unwrap();
        assert!(!reader.join(&name).exists());
    });
}

/// These reach an inode without its name, as through a bind mount, so the kernel could answer from its cache.
#[test]
fn cached_attributes_and_pages_are_new_after_the_answer() {
    let (cluster, [writer, reader]) = or_skip!(far_apart());
    let path_of =
        |path: &Path| open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).unwrap();
    fs::create_dir(writer.join("young")).unwrap();
    until_held(&cluster, "the attributes of a directory", |number| {
        let dir = path_of(&reader.join("young"));
        fstat(&dir).unwrap();
        files::set_time(&writer.join("young"), i64::from(number) << 24).unwrap();
        assert_eq!(fstat(&dir).unwrap().st_mtime, i64::from(number) << 24);
    });
    until_held(&cluster, "pages", |number| {
        let file = path_of(&reader.join("dir/file"));
        let again = format!("/proc/thread-self/fd/{}", file.as_raw_fd());
        fs::read(&again).unwrap();
        rewrite(&writer.join("dir/file"), number);
        assert_eq!(fs::read(&again).unwrap(), text(number));
    });
    // The kernel keeps the name of a directory with files in it, so that is not held.
    fs::metadata(reader.join("dir/file")).unwrap();
    files::set_time(&writer.join("dir"), 7).unwrap();
    assert_eq!(fs::metadata(reader.join("dir")).unwrap().mtime(), 7);
}

#[test]
fn virtual_files_and_the_local_service_are_new_after_the_answer() {
    let (cluster, [writer, reader]) = or_skip!(far_apart());
    let mut service = Service::on(cluster.lab.host(2)).unwrap();
    let create = |vmid| files::create_new(&guest(&cluster, 1, 1, vmid)).unwrap();
    until_held(&cluster, ".vmlist", |number| {
        create(number);
        let list = fs::read_to_string(reader.join(".vmlist")).unwrap();
        assert_contains(&list, &format!("\"{number}\""));
    });
    until_held(&cluster, "the guests of pve2", |number| {
        create(1000 + number);
        assert_contains(
            &service.guests().unwrap(),
            &format!("\"{}\"", 1000 + number),
        );
    });
    until_held(&cluster, "a file of pve2", |number| {
        rewrite(&writer.join("dir/file"), number);
        assert_eq!(service.file("dir/file").unwrap(), text(number));
    });
    let counter = |root: &Path| {
        let version = fs::read(root.join(".version")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&version).unwrap()["user.cfg"].as_u64()
    };
    write(&cluster, 1, "user.cfg", "");
    until_held(&cluster, ".version", |number| {
        rewrite(&writer.join("user.cfg"), number);
        let at_once = counter(&reader);
        File::open(&writer).unwrap().sync_all().unwrap();
        assert_eq!(at_once, counter(&reader));
    });
}

/// The kernel has no name to look up for this check.
#[test]
fn check_before_a_change_sees_the_answered_one() {
    let (cluster, [writer, reader]) = or_skip!(far_apart());
    until_held(&cluster, "rmdir", |number| {
        let dir = format!("emptied-{number}");
        write(&cluster, 1, &format!("{dir}/file"), "");
        fs::remove_file(writer.join(&dir).join("file")).unwrap();
        fs::remove_dir(reader.join(&dir)).unwrap();
    });
}

#[test]
fn reader_gets_the_change_of_a_writer_that_hangs_or_dies_after_its_answer() {
    let mut cluster = or_skip!(two_nodes());
    for is_killed in [false, true] {
        let mut numbers = 100..;
        await_ok(SYNC_DEADLINE, "a reader that waits", || {
            let (text, before) = (text(numbers.next().unwrap()), held_requests(&cluster, 2));
            await_reports(cluster.lab.host(1), "").unwrap();
            Fault::Blocked.begin(cluster.lab.host(2)).unwrap();
            files::unshared(|| files::rewrite(&cluster.path(1, "reported"), &text)).unwrap();
            if is_killed {
                cluster.pmxcfs[0].take().unwrap().kill();
            } else {
                cluster.pmxcfs(1).unwrap().freeze().unwrap();
            }
            assert_eq!(fs::read(cluster.path(2, "reported")).unwrap(), text);
            let has_waited = held_requests(&cluster, 2) > before;
            Fault::Blocked.end(cluster.lab.host(2)).unwrap();
            if is_killed {
                cluster.start_pmxcfs(1, &[]).unwrap();
            } else {
                cluster.pmxcfs(1).unwrap().thaw().unwrap();
            }
            cluster.await_in_sync().unwrap();
            ensure!(has_waited, "the ring has confirmed the change");
            Ok(())
        });
    }
}
