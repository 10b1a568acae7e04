//! Once a change is answered, no way to read shows the old state on another node. No reader waits for that.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::stat::{Mode, fstat};
use nix::sys::statvfs::statvfs;
use tests::expect::assert_contains;
use tests::files;
use tests::lab::cluster::{Cluster, online};
use tests::lab::corosync::Settings;
use tests::lab::daemon::binary;
use tests::lab::direct::{Fault, await_reports};
use tests::lab::pve2::Service;
use tests::lab::shape::Shape;
use tests::lab::{Lab, available, needs};
use tests::or_skip;
use tests::wait::now;

use crate::support::{NODES, guest, stop, three_nodes_with, write};

/// If the answer came with the commit, that would reach n2 half of this later, which is time enough to read.
const ROUND_TRIP: Duration = Duration::from_millis(30);

/// Repeats `round` with new numbers. The first changes of a session go through the ring, later ones take direct notes.
fn repeat(round: impl FnMut(u32)) {
    (100..103).for_each(round);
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
    let (_cluster, [writer, reader]) = or_skip!(far_apart());
    let (written, read) = (writer.join("dir/file"), reader.join("dir/file"));
    repeat(|number| {
        rewrite(&written, number);
        assert_eq!(fs::metadata(&read).unwrap().len(), u64::from(number));
    });
    repeat(|number| {
        files::unshared(|| files::replace(&written, &text(number))).unwrap();
        assert_eq!(fs::read(&read).unwrap(), text(number));
    });
    repeat(|number| {
        let name = format!("dir/new-{number}");
        files::create_new(&writer.join(&name)).unwrap();
        assert!(reader.join(&name).exists());
    });
    repeat(|number| {
        let name = format!("listed-{number}");
        fs::create_dir(writer.join("dir").join(&name)).unwrap();
        let mut names = fs::read_dir(reader.join("dir")).unwrap();
        assert!(names.any(|entry| entry.unwrap().file_name() == *name));
    });
    repeat(|number| {
        let name = format!("dir/gone-{number}");
        fs::create_dir(writer.join(&name)).unwrap();
        fs::metadata(reader.join(&name)).unwrap();
        fs::remove_dir(writer.join(&name)).unwrap();
        assert!(!reader.join(&name).exists());
    });
}

/// These reach an inode without its name, as through a bind mount, so the kernel could answer from its cache.
#[test]
fn cached_attributes_and_pages_are_new_after_the_answer() {
    let (_cluster, [writer, reader]) = or_skip!(far_apart());
    let path_of =
        |path: &Path| open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).unwrap();
    fs::create_dir(writer.join("young")).unwrap();
    repeat(|number| {
        let dir = path_of(&reader.join("young"));
        fstat(&dir).unwrap();
        files::set_time(&writer.join("young"), i64::from(number) << 24).unwrap();
        assert_eq!(fstat(&dir).unwrap().st_mtime, i64::from(number) << 24);
    });
    repeat(|number| {
        let file = path_of(&reader.join("dir/file"));
        let again = format!("/proc/thread-self/fd/{}", file.as_raw_fd());
        fs::read(&again).unwrap();
        rewrite(&writer.join("dir/file"), number);
        assert_eq!(fs::read(&again).unwrap(), text(number));
    });
    // The kernel keeps the name of a directory with files in it, so this asks for no name.
    fs::metadata(reader.join("dir/file")).unwrap();
    files::set_time(&writer.join("dir"), 7).unwrap();
    assert_eq!(fs::metadata(reader.join("dir")).unwrap().mtime(), 7);
}

#[test]
fn virtual_files_and_the_local_service_are_new_after_the_answer() {
    let (cluster, [writer, reader]) = or_skip!(far_apart());
    let mut service = Service::on(cluster.lab.host(2)).unwrap();
    let create = |vmid| files::create_new(&guest(&cluster, 1, 1, vmid)).unwrap();
    repeat(|number| {
        create(number);
        let list = fs::read_to_string(reader.join(".vmlist")).unwrap();
        assert_contains(&list, &format!("\"{number}\""));
    });
    repeat(|number| {
        create(1000 + number);
        assert_contains(
            &service.guests().unwrap(),
            &format!("\"{}\"", 1000 + number),
        );
    });
    repeat(|number| {
        rewrite(&writer.join("dir/file"), number);
        assert_eq!(service.file("dir/file").unwrap(), text(number));
    });
    let counter = |root: &Path| {
        let version = fs::read(root.join(".version")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&version).unwrap()["user.cfg"].as_u64()
    };
    write(&cluster, 1, "user.cfg", "");
    repeat(|number| {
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
    repeat(|number| {
        let dir = format!("emptied-{number}");
        write(&cluster, 1, &format!("{dir}/file"), "");
        fs::remove_file(writer.join(&dir).join("file")).unwrap();
        fs::remove_dir(reader.join(&dir)).unwrap();
    });
}

/// The ring takes 22 s to give the writer up, and a reader that waited for that would cost its node the write bits.
#[test]
fn readers_do_not_wait_for_a_writer_that_loses_power_after_its_answer() {
    let mut settings = Settings::new(NODES.len());
    settings.token = Duration::from_secs(10);
    let mut cluster = or_skip!(three_nodes_with(&settings));
    await_reports(cluster.lab.host(1), "").unwrap();
    for id in [2, 3] {
        Fault::Blocked.begin(cluster.lab.host(id)).unwrap();
    }
    rewrite(&cluster.path(1, "reported"), 100);
    cluster.power_off(1);
    for id in [2, 3] {
        assert_eq!(fs::read(cluster.path(id, "reported")).unwrap(), text(100));
        let local = fs::symlink_metadata(cluster.path(id, "local")).unwrap();
        assert_eq!(local.mode() & 0o777, 0o755);
        assert_eq!(online(cluster.lab.host(id)).unwrap().len(), NODES.len());
    }
}

/// The session that follows needs the disk of n1, and a change of n1 is under way when it begins.
#[test]
fn readers_do_not_wait_for_a_slow_disk_when_a_member_leaves() {
    const SYNC: Duration = Duration::from_secs(9);
    or_skip!(available(&needs::CLUSTER));
    let (shape, lab) = (Shape::Whole(3), Lab::with_slow_disks(3).unwrap());
    let mut settings = shape.settings();
    settings.use_default_timers();
    let binaries = NODES.map(|_| binary().unwrap());
    let (mut cluster, _) = shape.start(lab, &settings, &binaries).unwrap();
    await_reports(cluster.lab.host(1), "").unwrap();
    cluster.lab.set_distance(3, ROUND_TRIP).unwrap();
    let [writer, reader] = [1, 2].map(|id| cluster.path(id, ""));
    while_saving(&writer, || {
        cluster.lab.host(1).set_sync_time(SYNC).unwrap();
        stop(&mut cluster, 3);
        let begun = now();
        cluster.await_online(2, 2).unwrap();
        fs::metadata(reader.join("saved-0")).unwrap();
        statvfs(&reader).unwrap();
        let waited = now() - begun;
        cluster.lab.host(1).set_sync_time(Duration::ZERO).unwrap();
        assert!(waited < SYNC / 2, "{waited:?}");
    });
}

/// Writes through a mapping after the close, unmaps it, and saves the file. In every other round, a second mapping
/// makes sure that the kernel releases the first handle only after that save.
const MAPPED_THEN_SAVED: &str = "import ctypes, os
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
PROT_READ_WRITE, MAP_SHARED, SIZE, PATH = 3, 1, ctypes.c_size_t(5), '/etc/pve/mapped'
for round in range(20):
    file = os.open(PATH, os.O_RDWR)
    map = lambda: libc.mmap(None, SIZE, PROT_READ_WRITE, MAP_SHARED, file, ctypes.c_long(0))
    maps = [ctypes.c_void_p(map()) for _ in range(1 + round % 2)]
    os.close(file)
    ctypes.memmove(maps[0], b'stale', 5)
    libc.munmap(maps[0], SIZE)
    with open(PATH, 'w') as file: file.write(f'{round:5}')
    for rest in maps[1:]: libc.munmap(rest, SIZE)
    with open(PATH) as file: found = file.read()
    assert found == f'{round:5}', (round, found)";

#[test]
fn save_is_not_replaced_by_an_earlier_write_through_a_mapping() {
    let cluster = or_skip!(two_nodes());
    write(&cluster, 2, "mapped", "first");
    let host = cluster.lab.host(2);
    fs::write(host.path("/run/mapped.py"), MAPPED_THEN_SAVED).unwrap();
    while_saving(&cluster.path(1, ""), || {
        host.run("python3 /run/mapped.py");
    });
    assert_eq!(fs::read(cluster.path(1, "mapped")).unwrap(), b"   19");
}

/// Saves files in a directory while `work` runs; so many at once that a change is always under way.
fn while_saving(dir: &Path, work: impl FnOnce()) {
    let (save, saved) = mpsc::channel();
    thread::scope(|scope| {
        // The savers end when their saves are no longer received, also after a panic.
        let saved = saved;
        for saver in 0..8 {
            let (path, save) = (dir.join(format!("saved-{saver}")), save.clone());
            fs::write(&path, "").unwrap();
            scope.spawn(move || {
                for number in (1..).take_while(|_| save.send(()).is_ok()) {
                    fs::write(&path, text(number)).unwrap();
                }
            });
        }
        drop(save);
        assert_eq!(saved.iter().take(24).count(), 24);
        work();
    });
}
