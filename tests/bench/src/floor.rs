//! Programs that make only the round trips of an operation, and so show the least time that it can take.

use std::ffi::OsStr;
use std::fs;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use fuser::{
    BackgroundSession, FileAttr, FileHandle, FileType, Filesystem, Generation, INodeNo, ReplyAttr,
    ReplyEntry, Request,
};
use nix::mount::{MsFlags, mount};

use super::{percentile, spread, time_calls};
use lab::Lab;

/// An update is three changes. The others store each of them, and then show it.
const ROUND_TRIPS_OF_AN_UPDATE: usize = 6;
const UPDATES: usize = 100;
/// The lab loses no datagram, so this only ends a run that has failed.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The median time of an update's round trips from the first host to all others, without the wait for the token.
pub(super) fn update(nodes: usize, round_trip: Duration) -> Result<Duration> {
    let mut lab = Lab::new(nodes)?;
    spread(&mut lab, round_trip)?;
    round_trips(&lab, nodes, ROUND_TRIPS_OF_AN_UPDATE)
}

/// The median time of `count` round trips in a row, from the first host to the others up to number `nodes`.
pub(super) fn round_trips(lab: &Lab, nodes: usize, count: usize) -> Result<Duration> {
    let bind = |id| {
        let address = lab.host(id).address(0);
        let socket = lab
            .host(id)
            .inside(|| Ok(UdpSocket::bind((address.as_str(), 0))?))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket)
    };
    let writer = bind(1)?;
    let others: Vec<UdpSocket> = (2..=nodes).map(bind).collect::<Result<_>>()?;
    let update = || {
        for _ in 0..count {
            for other in &others {
                writer.send_to(&[0; 64], other.local_addr()?)?;
            }
            for _ in &others {
                writer.recv(&mut [0; 64])?;
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        for socket in &others {
            scope.spawn(|| echo(socket, UPDATES * count));
        }
        Ok(percentile(&mut time_calls(UPDATES, update)?, 50))
    })
}

fn echo(socket: &UdpSocket, count: usize) -> Result<()> {
    let mut datagram = [0; 64];
    for _ in 0..count {
        let (_, from) = socket.recv_from(&mut datagram)?;
        socket.send_to(&datagram, from)?;
    }
    Ok(())
}

/// A mount on which each `stat` is one request, as in a cluster, and the answer takes no work.
pub(super) struct EmptyMount {
    /// A file in it.
    pub(super) file: PathBuf,
    _lab: Lab,
    _session: BackgroundSession,
}

impl EmptyMount {
    pub(super) fn start() -> Result<Self> {
        let (lab, dir) = (Lab::new(1)?, "/run/floor");
        let device = lab.host(1).inside(|| {
            fs::create_dir(dir)?;
            let device = fs::File::options()
                .read(true)
                .write(true)
                .open("/dev/fuse")?;
            let fd = device.as_raw_fd();
            let options = format!("fd={fd},rootmode=40000,user_id=0,group_id=0");
            mount(
                Some("floor"),
                dir,
                Some("fuse"),
                MsFlags::empty(),
                Some(&*options),
            )?;
            Ok(device)
        })?;
        let (acl, config) = (fuser::SessionACL::All, fuser::Config::default());
        let session = fuser::Session::from_fd(AnyName, device.into(), acl, config)?.spawn()?;
        Ok(Self {
            file: lab.host(1).path(dir).join("file"),
            _lab: lab,
            _session: session,
        })
    }
}

/// A directory in which every name is an empty file. The kernel may cache attributes, but no names.
struct AnyName;

const CACHED: Duration = Duration::from_secs(1);

impl Filesystem for AnyName {
    fn lookup(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.entry_with_ttls(&CACHED, &Duration::ZERO, &attr(INodeNo(2)), Generation(0));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHED, &attr(ino));
    }
}

fn attr(ino: INodeNo) -> FileAttr {
    let time = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino,
        size: 0,
        blocks: 0,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: match ino {
            INodeNo::ROOT => FileType::Directory,
            _ => FileType::RegularFile,
        },
        perm: 0o755,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}
