//! Files of statistics, written with Debian's RRDtool and `rrdcached`.
//!
//! Needs `rrdtool`, `rrdcached` and librrd; if one is missing, reports that and passes.

use pmxcfs::rrd::{Archive, Generation, Options};
use pmxcfs_client::clock::unix_seconds;
use pmxcfs_core::{
    status::{ClusterConfig, NodeInfo, Status},
    wire::MemberId,
};
use skip::or_skip;
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::{
        fs::PermissionsExt as _,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    process::{Child, Command},
};

use crate::common::{eventually, is_installed, run, skip};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const NODE: &str = "rrd/pve-node-9.0/n1";
const GUEST: &str = "rrd/pve-vm-9.0/100";
const STORAGE: &str = "rrd/pve-storage-9.0/n1/local";

/// Arguments of `rrdtool create` for the files of Proxmox VE 8.
const EIGHT: [(&str, &str); 3] = [
    (
        "pve2-node/n1",
        "DS:loadavg:GAUGE:120:0:U DS:maxcpu:GAUGE:120:0:U DS:cpu:GAUGE:120:0:U \
         DS:iowait:GAUGE:120:0:U DS:memtotal:GAUGE:120:0:U DS:memused:GAUGE:120:0:U \
         DS:swaptotal:GAUGE:120:0:U DS:swapused:GAUGE:120:0:U DS:roottotal:GAUGE:120:0:U \
         DS:rootused:GAUGE:120:0:U DS:netin:DERIVE:120:0:U DS:netout:DERIVE:120:0:U",
    ),
    (
        "pve2-vm/100",
        "DS:maxcpu:GAUGE:120:0:U DS:cpu:GAUGE:120:0:U DS:maxmem:GAUGE:120:0:U \
         DS:mem:GAUGE:120:0:U DS:maxdisk:GAUGE:120:0:U DS:disk:GAUGE:120:0:U \
         DS:netin:DERIVE:120:0:U DS:netout:DERIVE:120:0:U DS:diskread:DERIVE:120:0:U \
         DS:diskwrite:DERIVE:120:0:U",
    ),
    (
        "pve2-storage/n1/local",
        "DS:total:GAUGE:120:0:U DS:used:GAUGE:120:0:U",
    ),
];
const EIGHT_ARCHIVES: &str = "\
    RRA:AVERAGE:0.5:1:70 RRA:AVERAGE:0.5:30:70 RRA:AVERAGE:0.5:180:70 RRA:AVERAGE:0.5:720:70 \
    RRA:AVERAGE:0.5:10080:70 RRA:MAX:0.5:1:70 RRA:MAX:0.5:30:70 RRA:MAX:0.5:180:70 \
    RRA:MAX:0.5:720:70 RRA:MAX:0.5:10080:70";

/// What Proxmox VE 9 has in addition.
const NINE: [(&str, &str); 3] = [
    (
        "pve-node-9.0/n1",
        "DS:memavailable:GAUGE:120:0:U DS:arcsize:GAUGE:120:0:U DS:pressurecpusome:GAUGE:120:0:U \
         DS:pressureiosome:GAUGE:120:0:U DS:pressureiofull:GAUGE:120:0:U \
         DS:pressurememorysome:GAUGE:120:0:U DS:pressurememoryfull:GAUGE:120:0:U",
    ),
    (
        "pve-vm-9.0/100",
        "DS:memhost:GAUGE:120:0:U DS:pressurecpusome:GAUGE:120:0:U \
         DS:pressurecpufull:GAUGE:120:0:U DS:pressureiosome:GAUGE:120:0:U \
         DS:pressureiofull:GAUGE:120:0:U DS:pressurememorysome:GAUGE:120:0:U \
         DS:pressurememoryfull:GAUGE:120:0:U",
    ),
    ("pve-storage-9.0/n1/local", ""),
];
const NINE_ARCHIVES: &str = "\
    RRA:AVERAGE:0.5:1:1440 RRA:AVERAGE:0.5:30:1440 RRA:AVERAGE:0.5:360:1440 \
    RRA:AVERAGE:0.5:10080:570 RRA:MAX:0.5:1:1440 RRA:MAX:0.5:30:1440 RRA:MAX:0.5:360:1440 \
    RRA:MAX:0.5:10080:570";

/// Whether RRDtool is installed.
fn available() -> bool {
    let mut programs = ["rrdtool", "rrdcached"].into_iter();
    let missing = programs.find(|name| !is_installed(name));
    missing.inspect(|name| skip(name)).is_none()
}

fn output(program: &str, args: &[&str]) -> String {
    run(Command::new(program).args(args))
}

/// The status group of one node, its archive, and the directory of both.
struct Node {
    status: Status,
    _archive: Archive,
    dir: tempfile::TempDir,
}

impl Node {
    fn new(generation: Generation) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("db")).unwrap();
        let archive = Archive::start(Options {
            directory: dir.path().join("db").to_str().unwrap().to_owned(),
            socket: dir.path().join("socket"),
            generation: Some(generation),
        });
        let archive = archive.unwrap();
        let mut status = Status::new(0, MemberId { node: 1, pid: 1 }, "n1", None);
        status.archive_rrd(archive.samples());
        Self {
            status,
            _archive: archive,
            dir,
        }
    }

    fn set(&mut self, key: &str, line: &str) {
        let value = format!("{line}\0").into();
        self.status.set(0, key.as_bytes(), value).unwrap();
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join("db").join(file)
    }

    /// Starts `rrdcached` with the options of Debian's service.
    fn start_rrdcached(&self) -> Rrdcached {
        let dir = self.dir.path().display();
        fs::create_dir_all(self.dir.path().join("journal")).unwrap();
        let command = format!(
            "exec rrdcached -g -B -b {dir}/db/ -j {dir}/journal/ -p {dir}/pid -l unix:{dir}/socket"
        );
        let daemon = Command::new("sh").args(["-c", &command]).spawn().unwrap();
        // The socket of its predecessor may still be there.
        eventually("rrdcached listens", || {
            UnixStream::connect(self.dir.path().join("socket")).is_ok()
        });
        Rrdcached(daemon)
    }

    /// Updates of a file that `rrdcached` has not written yet.
    fn pending(&self, file: &str) -> Vec<String> {
        let mut stream = UnixStream::connect(self.dir.path().join("socket")).unwrap();
        let request = format!("PENDING {}\n", self.path(file).display());
        stream.write_all(request.as_bytes()).unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        let status = lines.next().unwrap();
        let count: i32 = status.split(' ').next().unwrap().parse().unwrap();
        lines.take(count.try_into().unwrap_or(0)).collect()
    }
}

struct Rrdcached(Child);

impl Drop for Rrdcached {
    fn drop(&mut self) {
        let pid = Pid::from_raw(self.0.id().try_into().unwrap());
        kill(pid, Signal::SIGTERM).unwrap();
        self.0.wait().unwrap();
    }
}

fn midnight() -> String {
    output("date", &["--date=today 0:00", "+%s"])
        .trim()
        .to_owned()
}

/// All properties of a file except its name and the row at which RRDtool starts, which is random.
fn info(path: &Path) -> String {
    let all = output("rrdtool", &["info", path.to_str().unwrap()]);
    let lines = all.lines();
    let equal = lines.filter(|line| !line.starts_with("filename") && !line.contains(".cur_row"));
    equal.collect::<Vec<_>>().join("\n")
}

/// Compares a file that has no update yet with one that RRDtool creates from `definition`.
fn assert_created_as(path: &Path, definition: &str) {
    let reference = path.with_extension("reference");
    let last = output("rrdtool", &["last", path.to_str().unwrap()]);
    let mut args = vec!["create", reference.to_str().unwrap()];
    args.extend(["--step", "60", "--start", last.trim()]);
    args.extend(definition.split_whitespace());
    output("rrdtool", &args);
    assert_eq!(info(path), info(&reference), "{}", path.display());
    assert_eq!(
        fs::metadata(path).unwrap().len(),
        fs::metadata(&reference).unwrap().len()
    );
    fs::remove_file(reference).unwrap();
}

/// Sends samples of all kinds, and compares the new files.
fn check_generation(generation: Generation, files: &[(&str, String, &str)], mode: u32) {
    let mut node = Node::new(generation);
    let _rrdcached = node.start_rrdcached();
    let earliest = midnight();
    let time = unix_seconds();
    node.set(
        NODE,
        &format!("3600:c:{time}:0.5:4:0.1:0.01:1000:500:10:1:2000:200:50:60:400:0:0:0:0:0:0"),
    );
    node.set(
        GUEST,
        &format!("60:vm100:running:0:{time}:4:0.1:1000:500:2000:20:5:6:7:8:510:0:0:0:0:0:0"),
    );
    node.set(STORAGE, &format!("{time}:100000:50000"));
    for (file, definition, readings) in files {
        eventually("rrdcached has the sample", || {
            node.pending(file) == [format!("{time}:{readings}")]
        });
        let path = node.path(file);
        let start = output("rrdtool", &["last", path.to_str().unwrap()]);
        assert!([earliest.as_str(), &midnight()].contains(&start.trim()));
        assert_created_as(&path, definition);
        let directory = fs::metadata(path.parent().unwrap()).unwrap();
        assert_eq!(directory.permissions().mode() & 0o777, mode);
    }
}

#[test]
fn files_are_those_of_version_eight() {
    or_skip!(available());
    let readings = [
        "0.5:4:0.1:0.01:1000:500:10:1:2000:200:50:60",
        "4:0.1:1000:500:2000:20:5:6:7:8",
        "100000:50000",
    ];
    let files = EIGHT.into_iter().zip(readings);
    let files: Vec<(&str, String, &str)> = files
        .map(|((file, sources), readings)| (file, format!("{sources} {EIGHT_ARCHIVES}"), readings))
        .collect();
    check_generation(Generation::Eight, &files, 0o755);
}

#[test]
fn files_are_those_of_version_nine() {
    or_skip!(available());
    let readings = [
        "0.5:4:0.1:0.01:1000:500:10:1:2000:200:50:60:400:0:0:0:0:0:0",
        "4:0.1:1000:500:2000:20:5:6:7:8:510:0:0:0:0:0:0",
        "100000:50000",
    ];
    let files = EIGHT.into_iter().zip(NINE).zip(readings);
    let files: Vec<(&str, String, &str)> = files
        .map(|(((_, sources), (file, more)), readings)| {
            (file, format!("{sources} {more} {NINE_ARCHIVES}"), readings)
        })
        .collect();
    check_generation(Generation::Nine, &files, 0o750);
}

#[test]
fn samples_reach_files_without_rrdcached() {
    or_skip!(available());
    let mut node = Node::new(Generation::Nine);
    let peer = NodeInfo {
        id: 2,
        name: "n2".into(),
        votes: None,
    };
    node.status.set_cluster(ClusterConfig {
        nodes: vec![peer],
        ..ClusterConfig::default()
    });
    let time = unix_seconds();
    node.set("rrd/pve2-storage/n1/local", &format!("{time}:100000:50000"));
    // The same from another node, through a message.
    let mut other = Status::new(0, MemberId { node: 2, pid: 2 }, "n2", None);
    let value = format!("{time}:7:U\0").into();
    let message = other
        .set(0, b"rrd/pve-storage-9.0/n2/local", value)
        .unwrap();
    let from = MemberId { node: 2, pid: 2 };
    let delivered = node
        .status
        .deliver(0, from, message.subtype, message.payload);
    delivered.unwrap();
    for (file, readings) in [("n1", "100000 50000"), ("n2", "7 U")] {
        let path = node.path(&format!("pve-storage-9.0/{file}/local"));
        eventually("the sample is in the file", || {
            path.exists()
                && output("rrdtool", &["lastupdate", path.to_str().unwrap()])
                    .ends_with(&format!("{time}: {readings}\n"))
        });
    }
}

#[test]
fn restart_of_rrdcached_loses_no_samples() {
    or_skip!(available());
    let mut node = Node::new(Generation::Eight);
    let rrdcached = node.start_rrdcached();
    let file = EIGHT[2].0;
    let time = unix_seconds();
    let first = format!("{time}:1:1");
    node.set(STORAGE, &first);
    eventually("the first sample arrives", || {
        node.pending(file) == [first.as_str()]
    });

    drop(rrdcached);
    let second = format!("{}:2:2", time + 1);
    node.set(STORAGE, &second);
    let _rrdcached = node.start_rrdcached();
    eventually("it has both", || {
        node.pending(file) == [first.as_str(), &second]
    });
}

#[test]
fn all_samples_of_burst_are_stored() {
    or_skip!(available());
    let mut node = Node::new(Generation::Eight);
    let _rrdcached = node.start_rrdcached();
    let time = unix_seconds();
    let lines: Vec<_> = (0..14).map(|at| format!("{}:{at}:1", time + at)).collect();
    // The file is new for the first burst, and exists for the second.
    for end in [7, 14] {
        lines[end - 7..end]
            .iter()
            .for_each(|line| node.set(STORAGE, line));
        eventually("rrdcached has all", || {
            node.pending(EIGHT[2].0) == lines[..end]
        });
    }
}

#[test]
fn hung_rrdcached_delays_only_samples() {
    or_skip!(available());
    let mut node = Node::new(Generation::Eight);
    let listener = UnixListener::bind(node.dir.path().join("socket")).unwrap();
    let accept = || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "BATCH");
        move || {
            stream.write_all(b"0 Go ahead.\n").unwrap();
            lines.next().unwrap().unwrap()
        }
    };
    let time = unix_seconds();
    node.set(STORAGE, &format!("{time}:1:1"));
    // From here on, the thread waits for a response.
    let first = accept();
    for more in 1..10 {
        node.set(STORAGE, &format!("{}:{more}:0", time + more));
    }
    let newest = format!("{}:9:0", time + 9);
    let text = String::from_utf8(node.status.rrd_text(0)).unwrap();
    assert!(text.ends_with(&format!("{newest}\n")), "{text}");
    drop(first);
    let path = node.path("pve2-storage/n1/local");
    let update = format!("UPDATE {} {time}:1:1", path.display());
    assert_eq!(accept()(), update);
}
