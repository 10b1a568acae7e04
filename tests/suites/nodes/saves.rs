//! A fault at each step of a save in one change leaves the old file or the new one, and the caller knows which.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use tests::expect::await_true;
use tests::lab::cluster::{Cluster, SYNC_DEADLINE};
use tests::lab::daemon::{needed_release, peer_binary};
use tests::or_skip;
use tests::threads::{End, in_background};
use tests::wait::rest;

use crate::support::{has_everywhere, sh, stop, three_nodes, write};

/// The pause between two looks at the files.
const PACE: Duration = Duration::from_millis(2);

/// Stops three saves, after their `open`, `write` and `close`, until it gets `SIGUSR1`. A fourth is repeated all the time,
/// so that a fault meets its rename. Prints for each the texts that its file may have, and its errors.
const SAVER: &str = r#"
import contextlib, errno, json, os, signal, threading
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
texts, errors = [["old."] for _ in range(4)], [[] for _ in range(4)]
def save(number, text):
    name = f"/etc/pve/saves/{number}/f"
    temporary = f"{name}.tmp.{threading.get_native_id()}"
    try:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        yield
        os.write(fd, text.encode())
        yield
        os.close(fd)
        yield
        os.rename(temporary, name)
        texts[number] = [text]
    except OSError as error:
        errors[number].append(error.errno)
        if error.errno in (errno.EBUSY, errno.ENOTCONN, errno.ECONNABORTED):
            texts[number].append(text)
        with contextlib.suppress(OSError):
            os.unlink(temporary)
def repeat():
    for count in range(1 << 30):
        list(save(3, f"{count}."))
        began.set()
        if end.wait(0.05 if errors[3] else 0):
            return
began, end = threading.Event(), threading.Event()
thread = threading.Thread(target=repeat)
thread.start()
began.wait()
saves = [save(number, "new.") for number in range(3)]
for number, steps in enumerate(saves):
    for _ in range(number + 1):
        next(steps)
print("ready", flush=True)
signal.sigwait([signal.SIGUSR1])
end.set()
for steps in saves:
    list(steps)
thread.join()
print(json.dumps([texts, errors]))
"#;

fn file(number: usize) -> String {
    format!("saves/{number}/f")
}

fn reads_whole_files(root: &Path, end: &End) -> Result<()> {
    while !end.is_reached() {
        for number in 0..4 {
            let text = fs::read_to_string(root.join(file(number)))?;
            ensure!(text.ends_with('.'), "save {number} shows {text:?}");
        }
        rest(PACE);
    }
    Ok(())
}

/// Causes a fault while n1 saves and n2 reads. Returns which of the saves have succeeded.
fn saves_during(cluster: &mut Cluster, name: &str, fault: impl FnOnce(&mut Cluster)) -> [bool; 4] {
    (0..4).for_each(|number| write(cluster, 1, &file(number), "old."));
    let python = Path::new("/usr/bin/python3");
    let saver = cluster
        .lab
        .host(1)
        .start(name, python, &["-c", SAVER])
        .unwrap();
    await_true(SYNC_DEADLINE, "the first steps", || {
        saver.log().contains("ready")
    });
    let ((), read) = in_background(
        [cluster.path(2, "")],
        |root, end| reads_whole_files(&root, end),
        || {
            fault(cluster);
            saver.signal(Signal::SIGUSR1).unwrap();
            assert!(
                saver.wait(SYNC_DEADLINE).unwrap().success(),
                "{}",
                saver.log()
            );
            cluster.lab.heal().unwrap();
            cluster.await_in_sync().unwrap();
        },
    );
    read.into_iter().for_each(Result::unwrap);
    cluster.await_equal().unwrap();
    let (texts, errors): ([Vec<String>; 4], [Vec<i32>; 4]) =
        serde_json::from_str(saver.log().lines().last().unwrap()).unwrap();
    for (number, texts) in texts.iter().enumerate() {
        let text = fs::read_to_string(cluster.path(1, file(number))).unwrap();
        assert!(
            texts.contains(&text),
            "{name}, save {number}: {text:?}, not of {texts:?}; {errors:?}"
        );
        has_everywhere(cluster, &file(number), &text);
    }
    errors.map(|it| it.is_empty())
}

fn start(cluster: &mut Cluster, id: usize) {
    cluster.start_pmxcfs(id, &[]).unwrap();
    cluster.await_in_sync().unwrap();
}

/// Whether n1 keeps a temporary file to itself. The file then keeps a number that is no inode of the tree.
fn keeps_temporary_file(cluster: &Cluster) -> bool {
    sh(
        cluster,
        1,
        "cd /etc/pve; set -C; echo text > kept.tmp.$$; mv kept.tmp.$$ kept",
    );
    fs::metadata(cluster.path(1, "kept")).unwrap().ino() > u64::from(u32::MAX)
}

#[test]
fn fault_at_each_step_leaves_old_or_new_file() {
    let release = or_skip!(needed_release());
    let mut cluster = or_skip!(three_nodes());
    assert!(keeps_temporary_file(&cluster));
    saves_during(&mut cluster, "kill", |cluster| {
        cluster.pmxcfs[0].take().unwrap().kill();
        start(cluster, 1);
    });
    let saved = saves_during(&mut cluster, "stop", |cluster| {
        stop(cluster, 1);
        start(cluster, 1);
    });
    assert_eq!(
        saved[..3],
        [false, false, true],
        "only a closed file is published whole"
    );
    let saved = saves_during(&mut cluster, "cut", |cluster| {
        cluster.lab.isolate(1).unwrap()
    });
    assert_eq!(saved[..3], [false; 3]);
    let older = [Some(release), peer_binary()].into_iter().flatten();
    for (number, program) in older.enumerate() {
        stop(&mut cluster, 3);
        await_true(SYNC_DEADLINE, "saves in one change", || {
            keeps_temporary_file(&cluster)
        });
        let saved = saves_during(&mut cluster, &format!("join-{number}"), |cluster| {
            cluster.binaries[2] = program;
            start(cluster, 3);
        });
        assert_eq!(saved, [true; 4]);
        assert!(!keeps_temporary_file(&cluster));
    }
}
