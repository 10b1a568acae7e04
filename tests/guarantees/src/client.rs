//! The clients of a node: a process on its host that records each call before and after it is made.
//!
//! All clients of a cluster work in short bursts, at the same moments and on the same object. So
//! calls collide as under full load, while the machine is mostly idle.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::call::{Answer, Call, Object, Request, Source, Span};
use super::figures::Save;
use super::mount::Mount;
use super::stalls;
use lab::daemon::MOUNT_POINT;
use lab::files;
use lab::rng::Rng;
use lab::threads::{in_background, in_parallel};
use lab::wait::{machine_clock, rest};
use lab::{Host, Program};

/// First argument that makes the program run the clients of a node.
pub const CLIENT_OPTION: &str = "--clients";
/// Clients of a node. The last one only reads, so it continues while changes wait.
const CLIENTS: u32 = 3;
/// Calls of each client in a burst.
const BURST: u32 = 3;
/// Names of the files in the directory of a round that make clients work without rests, and stop.
const RUSH: &str = "rush";
const STOP: &str = "stop";
/// How long the last calls may take once the cluster is whole again.
const STOP_DEADLINE: Duration = Duration::from_secs(90);

/// What the clients of a round do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Orders {
    pub(super) dir: PathBuf,
    pub(super) round: u32,
    pub(super) nodes: u32,
    pub(super) seed: u64,
    /// Time from burst to burst.
    pub(super) beat: Duration,
    /// Whether some changes are followed by `fsync`.
    pub(super) syncs: bool,
    /// Whether one more client makes a [`Save`] in each burst.
    pub(super) saves: bool,
    /// How many client processes were started before in this round.
    pub(super) started: u32,
}

impl Orders {
    /// Starts the clients of a host. `program` calls [`run_clients`] if asked to.
    pub(super) fn start(&mut self, program: &Path, host: &Host) -> Result<Program> {
        let path = self.dir.join(format!("orders-{}", self.started));
        fs::write(&path, serde_json::to_vec(self)?)?;
        self.started += 1;
        let (id, path) = (host.id().to_string(), path.to_string_lossy());
        host.start("clients", program, &[CLIENT_OPTION, &id, &path])
    }

    /// Does `work` in the middle of a long burst.
    pub(super) fn in_rush<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        fs::write(self.dir.join(RUSH), "")?;
        rest(self.until_burst() + Duration::from_millis(10));
        let result = work();
        fs::remove_file(self.dir.join(RUSH))?;
        result
    }

    /// Waits until the clients have made their last calls. Clients that are started later work.
    pub(super) fn stop(&self, clients: impl IntoIterator<Item = Program>) -> Result<()> {
        fs::write(self.dir.join(STOP), "")?;
        for client in clients {
            let status = client.wait(STOP_DEADLINE).context("a call hangs")?;
            anyhow::ensure!(status.success(), "{}", client.log_tail());
        }
        Ok(fs::remove_file(self.dir.join(STOP))?)
    }

    /// All calls of the round.
    pub(super) fn calls(&self) -> Result<Vec<Call>> {
        let mut calls = Vec::new();
        for client in 0..self.started * CLIENTS {
            // A power cut may come before the file, or in the middle of a line.
            let text = fs::read_to_string(self.record(client)).unwrap_or_default();
            let lines: Vec<_> = text.split_inclusive('\n').collect();
            for pair in lines.chunks(2) {
                if let Some(line) = pair.iter().rfind(|line| line.ends_with('\n')) {
                    calls.push(serde_json::from_str(line)?);
                }
            }
        }
        Ok(calls)
    }

    /// All saves of the round.
    pub(super) fn saves(&self) -> Vec<Save> {
        let read = |number| fs::read_to_string(self.saves_of(number)).unwrap_or_default();
        let text: String = (0..self.started)
            .map(|number| read(number) + "\n")
            .collect();
        let saves = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        saves.collect()
    }

    fn saves_of(&self, process: u32) -> PathBuf {
        self.dir.join(format!("saves-{process}"))
    }

    /// When the ring stalled for the clients of a node.
    pub(super) fn stalls(&self, node: usize) -> Result<Vec<Span>> {
        Ok(serde_json::from_slice(&fs::read(self.stalls_of(node))?)?)
    }

    fn stalls_of(&self, node: usize) -> PathBuf {
        self.dir.join(format!("stalls-{node}"))
    }

    fn record(&self, client: u32) -> PathBuf {
        self.dir.join(format!("calls-{client}"))
    }

    /// Number of the current burst, and the time since its start. Clusters take turns.
    fn burst(&self) -> (u64, Duration) {
        let time = u64::try_from(machine_clock().as_micros()).unwrap_or_default();
        let time = time + Rng::new(self.seed).below(1_000_000);
        let beat = u64::try_from(self.beat.as_micros()).unwrap_or(1).max(1);
        (time / beat, Duration::from_micros(time % beat))
    }

    fn until_burst(&self) -> Duration {
        self.beat.saturating_sub(self.burst().1)
    }
}

/// Runs the clients of a node until they are told to stop.
///
/// # Errors
/// If the orders cannot be read, or the calls cannot be recorded.
pub fn run_clients(node: usize, orders: &Path) -> Result<()> {
    let orders: &Orders = &serde_json::from_slice(&fs::read(orders)?)?;
    let (results, stalls) = in_background(
        // Next to saves, time is compared instead of judged, and the probes would keep the ring busy.
        (!orders.saves).then_some(node),
        |node, end| stalls::of_ring(node, || end.is_reached()),
        || {
            in_parallel(0..CLIENTS + u32::from(orders.saves), |index| match index {
                CLIENTS => save(orders, node),
                _ => run(orders, node, index),
            })
        },
    );
    fs::write(
        orders.stalls_of(node),
        serde_json::to_vec(&stalls.concat())?,
    )?;
    results.into_iter().collect()
}

fn save(orders: &Orders, node: usize) -> Result<()> {
    let mut record = File::create(orders.saves_of(orders.started))?;
    // Like `lrm_status`. The kernel queues the changes of one directory, so the other clients would hold it up.
    let path = Path::new(MOUNT_POINT).join(format!("nodes/n{node}/saved"));
    let temporary = path.with_extension("tmp.1");
    while !orders.dir.join(STOP).exists() {
        let begun = machine_clock();
        let result =
            files::replace(&temporary, b"saved").and_then(|()| fs::rename(&temporary, &path));
        let save = Save {
            node,
            time: begun..=machine_clock(),
            errno: result
                .err()
                .map(|error| error.raw_os_error().unwrap_or_default()),
        };
        record.write_all((serde_json::to_string(&save)? + "\n").as_bytes())?;
        rest(orders.until_burst());
    }
    Ok(())
}

fn run(orders: &Orders, node: usize, index: u32) -> Result<()> {
    let client = orders.started * CLIENTS + index;
    let mut record = File::create(orders.record(client))?;
    let mut note = |call: &Call| -> Result<()> {
        Ok(record.write_all((serde_json::to_string(call)? + "\n").as_bytes())?)
    };
    let mut mount = Mount::new(MOUNT_POINT, orders.round);
    let mut chooser = Chooser {
        random: Rng::new(orders.seed.wrapping_add(u64::from(client) + 1)),
        nodes: orders.nodes,
        number: client * 1_000_000,
        guest: 1,
    };
    while !orders.dir.join(STOP).exists() {
        let object = *Rng::new(orders.seed ^ orders.burst().0).pick(&Object::ALL);
        // Two programs of one node that overwrite a file at once mix their texts, as on a local disk.
        let writers = match object {
            Object::Overwritten => 1,
            _ => CLIENTS - 1,
        };
        let mut has_failed = false;
        for _ in 0..BURST {
            let request = if index < writers && chooser.random.chance(550) {
                chooser.change(object)
            } else {
                chooser.read(object)
            };
            let is_careful = match request.is_change() {
                true => orders.syncs && chooser.random.chance(200),
                false => chooser.random.chance(500),
            };
            let time = machine_clock()..=Duration::MAX;
            let mut call = Call::new(node, object, request, Answer::Unknown(0), time);
            note(&call)?;
            mount.make(&mut call, is_careful);
            note(&call)?;
            chooser.learn(&call);
            has_failed = matches!(call.answer, Answer::Failed(_) | Answer::Unknown(_));
            if has_failed {
                break;
            }
        }
        if has_failed || !orders.dir.join(RUSH).exists() {
            rest(orders.until_burst());
        }
    }
    Ok(())
}

/// Chooses the calls of a client.
struct Chooser {
    random: Rng,
    nodes: u32,
    /// The last number that was written.
    number: u32,
    /// Where the guest was seen last.
    guest: u32,
}

impl Chooser {
    fn node(&mut self) -> u32 {
        u32::try_from(self.random.between(1, self.nodes.into())).unwrap_or(1)
    }

    fn change(&mut self, object: Object) -> Request {
        self.number += 1;
        match (object, self.random.below(6)) {
            (Object::Overwritten | Object::Replaced, _) => Request::Write(self.number),
            (Object::Appended, _) => Request::Append(self.number),
            (Object::Lock | Object::Exclusive, 0..3) => Request::Create(1),
            (Object::Lock | Object::Exclusive, _) => Request::Remove(1),
            (Object::Guest, 0) => Request::Remove(self.guest),
            (Object::Guest, 1 | 2) => Request::Create(self.node()),
            (Object::Guest, _) => match self.node() {
                same if same == self.guest => Request::Move(same, same % self.nodes + 1),
                to => Request::Move(self.guest, to),
            },
        }
    }

    fn read(&mut self, object: Object) -> Request {
        let place = match object {
            Object::Guest if self.random.chance(500) => self.node(),
            Object::Guest => self.guest,
            _ => 1,
        };
        match (object, self.random.below(4)) {
            (Object::Lock | Object::Exclusive, 0) | (Object::Guest, 2) => Request::List(place),
            (Object::Lock | Object::Exclusive, _) | (Object::Guest, 3) => Request::Stat(place),
            (_, 0) => Request::Read(Source::Pve2),
            (_, 3) => Request::Size,
            _ => Request::Read(Source::Mount),
        }
    }

    fn learn(&mut self, call: &Call) {
        self.guest = match (call.object, call.request, &call.answer) {
            (Object::Guest, _, Answer::Value(place)) => *place.first().unwrap_or(&self.guest),
            (Object::Guest, Request::Create(to) | Request::Move(_, to), _) if call.is_done() => to,
            (Object::Guest, _, Answer::Present(false)) => self.node(),
            _ => self.guest,
        };
    }
}
