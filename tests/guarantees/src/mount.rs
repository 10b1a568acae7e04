//! Makes calls on a node, and derives from their errors what is known about the outcome.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{panic, thread};

use libc::{EBUSY, ECONNABORTED, EEXIST, ENOENT, ENOTCONN};

use super::call::{Answer, Call, Object, Request, Source, Span, line, parse, repeats};
use lab::files;
use lab::pve2::Service;
use lab::wait::machine_clock;

/// Directory of the objects that may be anywhere.
pub(super) const DIRECTORY: &str = "checked";
/// Directory of the large files.
pub(super) const LARGE_DIRECTORY: &str = "large";

/// What the system calls of one call have shown besides its answer.
struct Seen {
    /// When the last one ended.
    last: Duration,
    longest: Span,
    is_writable: bool,
}

impl Seen {
    /// Notes the end of a system call, and passes its result on.
    fn after<T>(&mut self, result: T) -> T {
        let now = machine_clock();
        if now - self.last > *self.longest.end() - *self.longest.start() {
            self.longest = self.last..=now;
        }
        self.last = now;
        result
    }

    fn stat(&mut self, path: &Path) -> io::Result<Metadata> {
        let found = self.after(fs::symlink_metadata(path))?;
        self.is_writable |= found.mode() & libc::S_IWUSR != 0;
        Ok(found)
    }
}

/// The objects of a round on one node.
#[derive(Debug)]
pub(super) struct Mount {
    root: PathBuf,
    round: u32,
    service: Option<Service>,
}

impl Mount {
    /// [`Source::Pve2`] only works in a process on the node.
    pub(super) fn new(root: impl Into<PathBuf>, round: u32) -> Self {
        Self {
            root: root.into(),
            round,
            service: None,
        }
    }

    fn vmid(&self) -> u32 {
        100 + self.round
    }

    /// Path of an object in a place, relative to the mount.
    fn name(&self, object: Object, place: u32) -> String {
        match object {
            Object::Lock => format!("priv/lock/{}", self.round),
            Object::Guest => format!("nodes/n{place}/qemu-server/{}.conf", self.vmid()),
            _ => format!("{DIRECTORY}/{}-{object:?}", self.round),
        }
    }

    pub(super) fn path(&self, object: Object, place: u32) -> PathBuf {
        self.root.join(self.name(object, place))
    }

    /// Makes a call that has begun, and completes its record. If it `is_careful`, a change is followed by
    /// `fsync`, and a read comes after Proxmox VE's check for quorum.
    pub(super) fn make(&mut self, call: &mut Call, is_careful: bool) {
        let now = machine_clock();
        let mut seen = Seen {
            last: now,
            longest: now..=now,
            is_writable: false,
        };
        if is_careful && !call.request.is_change() {
            // Without a daemon, the read fails too.
            drop(seen.stat(&self.root.join("local")));
        }
        let answer = self.answer(call.object, call.request, is_careful, &mut seen);
        call.answer = seen.after(answer);
        (call.ended, call.longest, call.is_writable) = (seen.last, seen.longest, seen.is_writable);
    }

    fn answer(&mut self, object: Object, request: Request, sync: bool, seen: &mut Seen) -> Answer {
        let at = |place| self.path(object, place);
        let result = match request {
            Request::Write(number) => {
                let count = usize::try_from(repeats(number)).unwrap_or_default();
                let text = line(number).repeat(count);
                return match object {
                    Object::Replaced => replace(&at(1), number, &text, sync, seen),
                    _ => write(File::options().truncate(true), &at(1), &text, sync, seen),
                };
            }
            Request::Append(number) => {
                return write(
                    File::options().append(true),
                    &at(1),
                    &line(number),
                    sync,
                    seen,
                );
            }
            Request::Create(place) => {
                let result = match object {
                    Object::Lock => fs::create_dir(at(place)),
                    _ => seen.after(File::create_new(at(place))).map(drop),
                };
                return changed(result, EEXIST, &at(place), sync, seen);
            }
            Request::Remove(place) => {
                let result = match object {
                    Object::Lock => fs::remove_dir(at(place)),
                    _ => fs::remove_file(at(place)),
                };
                return changed(result, ENOENT, &at(place), sync, seen);
            }
            Request::Move(from, to) => {
                return changed(fs::rename(at(from), at(to)), ENOENT, &at(to), sync, seen);
            }
            Request::Read(source) => self.read(object, source),
            Request::Size => seen.stat(&at(1)).map(|it| Answer::Size(it.len())),
            Request::Stat(place) => match seen.stat(&at(place)) {
                Err(error) if errno(&error) == ENOENT => Ok(Answer::Present(false)),
                result => result.map(|_| Answer::Present(true)),
            },
            Request::List(place) => is_listed(&at(place)).map(Answer::Present),
        };
        result.unwrap_or_else(|error| Answer::Failed(errno(&error)))
    }

    fn read(&mut self, object: Object, source: Source) -> io::Result<Answer> {
        if object.is_file() {
            let data = match source {
                Source::Mount => fs::read(self.path(object, 1))?,
                Source::Pve2 => {
                    let name = self.name(object, 1);
                    self.service()?.file(&name)?
                }
            };
            return Ok(parse(object, &data));
        }
        let text = match source {
            Source::Mount => fs::read_to_string(self.root.join(".vmlist"))?,
            Source::Pve2 => self.service()?.guests()?,
        };
        let Ok(list) = serde_json::from_str::<serde_json::Value>(&text) else {
            return Ok(Answer::Torn(text));
        };
        let node = list["ids"][self.vmid().to_string()]["node"].as_str();
        let place = node.and_then(|node| node.strip_prefix('n')?.parse().ok());
        Ok(Answer::Value(place.into_iter().collect()))
    }

    /// After a restart of the daemon, its clients connect again.
    fn service(&mut self) -> io::Result<&mut Service> {
        let connected = self.service.take().filter(Service::is_connected);
        Ok(self
            .service
            .insert(connected.map_or_else(Service::connect, Ok)?))
    }
}

fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

/// `EBUSY` is the daemon's word for an unknown outcome. The others are the kernel's, if the daemon
/// has ended.
fn refusal(error: &io::Error) -> Answer {
    match errno(error) {
        errno @ (EBUSY | ECONNABORTED | ENOTCONN) => Answer::Unknown(errno),
        errno => Answer::Failed(errno),
    }
}

/// The answer to a change of a directory. The errno `telling` says where the object is.
fn changed(
    result: io::Result<()>,
    telling: i32,
    path: &Path,
    sync: bool,
    seen: &mut Seen,
) -> Answer {
    let sync_dir = || File::open(path.parent().unwrap_or(path))?.sync_all();
    match seen.after(result) {
        Ok(()) if sync && seen.after(sync_dir()).is_ok() => Answer::Synced,
        Ok(()) => Answer::Done,
        Err(error) if errno(&error) == telling => Answer::Present(telling == EEXIST),
        Err(error) => refusal(&error),
    }
}

fn write(
    options: &mut OpenOptions,
    path: &Path,
    text: &str,
    sync: bool,
    seen: &mut Seen,
) -> Answer {
    let mut file = match seen.after(options.write(true).open(path)) {
        Ok(file) => file,
        Err(error) => return Answer::Failed(errno(&error)),
    };
    if let Err(error) = seen.after(file.write_all(text.as_bytes())) {
        return refusal(&error);
    }
    let synced = sync.then(|| seen.after(file.sync_all()).map_err(|error| refusal(&error)));
    match (synced, seen.after(files::close(file))) {
        (Some(Ok(())), _) => Answer::Synced,
        (None, Ok(())) => Answer::Done,
        // The close may have published what `fsync` could not.
        (Some(Err(Answer::Failed(errno))), Ok(())) => Answer::Unknown(errno),
        (Some(Err(unknown @ Answer::Unknown(_))), _) | (Some(Err(unknown)), Ok(())) => unknown,
        (_, Err(error)) => refusal(&error),
    }
}

fn replace(path: &Path, number: u32, text: &str, sync: bool, seen: &mut Seen) -> Answer {
    let mut through = |temporary: PathBuf, syncs_file| match write(
        File::options().create_new(true),
        &temporary,
        text,
        syncs_file,
        seen,
    ) {
        Answer::Unknown(errno) | Answer::Failed(errno) => Answer::Failed(errno),
        _ => match changed(fs::rename(&temporary, path), ENOENT, path, sync, seen) {
            Answer::Present(_) => Answer::Failed(ENOENT),
            answer => answer,
        },
    };
    // Most are saves in one change, which the sync of the directory alone has to make durable. Each gets a new thread, so
    // that the file which a fault has left behind is not in the way of the next one.
    if !number.is_multiple_of(4) {
        let save = || through(files::own_temporary(path), false);
        let answer = thread::scope(|scope| scope.spawn(save).join());
        match answer.unwrap_or_else(|cause| panic::resume_unwind(cause)) {
            // A thread on another node has had the same ID.
            Answer::Failed(EEXIST) => {}
            answer => return answer,
        }
    }
    // With the zero, it is no thread's ID.
    through(path.with_extension(format!("tmp.0{number}")), sync)
}

fn is_listed(path: &Path) -> io::Result<bool> {
    let mut is_listed = false;
    for entry in fs::read_dir(path.parent().unwrap_or(path))? {
        is_listed |= entry?.path() == path;
    }
    Ok(is_listed)
}
