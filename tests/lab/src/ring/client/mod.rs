//! The client on a host: a member of the process group that carries out the controller's orders.
//!
//! A single thread polls for orders and deliveries. It rejoins on its own if the daemon goes away.

mod header;
mod measure;
mod traffic;
mod writes;

use std::io::{BufRead, BufReader, BufWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use corosync_client::client::cpg::{self, Receiver, Sender};
use corosync_client::service::cpg::{Address, Reason};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::protocol::{Event, Fingerprint, Mode, Order, Process, nanos};
use crate::wait::{machine_clock, now};
use header::Header;
use measure::{Count, Flood, Pings, Work};
use traffic::{Load, Traffic};
use writes::Writes;

/// Name of the group, with the NUL that is part of it for all clients written in C.
const GROUP: &[u8] = b"lab\0";
/// How long a daemon may take for an answer; one that is paused may continue later.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of deliveries processed before orders and sending get their turn.
const TAKE: usize = 64;
/// Maximum number of messages sent before deliveries get their turn.
const SEND: usize = 16;
/// Retry interval. The daemon does not announce that it is ready or accepts messages again.
const RETRY_MS: u16 = 1;

/// Runs a client until the controller closes the connection.
///
/// # Errors
/// If the controller is unreachable. Other errors are reported to it.
pub fn run(id: usize, controller: &Path) -> Result<()> {
    let stream = UnixStream::connect(controller)
        .with_context(|| format!("cannot reach {}", controller.display()))?;
    let mut client = Client {
        node: id.try_into()?,
        orders: BufReader::new(stream.try_clone()?),
        events: BufWriter::new(stream),
        mode: None,
        member: None,
        traffic: Traffic::new(id),
        work: None,
        count: Count::default(),
    };
    let Err(error) = client.serve() else {
        return Ok(());
    };
    let text = format!("{error:#}");
    report(&mut client.events, &Event::Failed { text })?;
    client.events.flush()?;
    Err(error)
}

struct Client {
    node: u32,
    orders: BufReader<UnixStream>,
    events: BufWriter<UnixStream>,
    /// Set by the order to join.
    mode: Option<Mode>,
    member: Option<(Sender, Receiver)>,
    traffic: Traffic,
    work: Option<Work>,
    count: Count,
}

impl Client {
    fn serve(&mut self) -> Result<()> {
        loop {
            if self.mode.is_some() && self.member.is_none() {
                self.join()?;
            }
            self.events.flush()?;
            let has_orders = self.wait()?;
            if has_orders && !self.take_orders()? {
                return Ok(());
            }
            self.take_deliveries()?;
            self.send()?;
            if let Some(event) = self.count.take_complete() {
                report(&mut self.events, &event)?;
            }
        }
    }

    /// Joins the group, unless the daemon is not running or not ready.
    fn join(&mut self) -> Result<()> {
        match cpg::join(GROUP, ANSWER_TIMEOUT) {
            Err(error) if error.is_busy() || error.is_gone() => return Ok(()),
            member => self.member = Some(member?),
        }
        report(&mut self.events, &Event::Joined)
    }

    /// Waits for input, or until a message is due. Returns whether there are orders.
    fn wait(&self) -> Result<bool> {
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let mut fds = vec![readable(self.orders.get_ref().as_fd())];
        fds.extend(self.member.iter().map(|(_, it)| readable(it.as_fd())));
        let timeout = match (&self.member, &self.work) {
            (None, _) if self.mode.is_none() => PollTimeout::NONE,
            (None, _) => PollTimeout::from(RETRY_MS),
            (Some(_), Some(work)) => work.timeout(),
            (Some(_), None) => self.traffic.timeout(),
        };
        match poll(&mut fds, timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(fds[0].any().unwrap_or(true)),
            Err(error) => Err(error.into()),
        }
    }

    /// Carries out all pending orders. Returns whether the controller is still connected.
    fn take_orders(&mut self) -> Result<bool> {
        loop {
            let mut line = String::new();
            if self.orders.read_line(&mut line)? == 0 {
                return Ok(false);
            }
            self.obey(serde_json::from_str(&line)?);
            if self.orders.buffer().is_empty() {
                return Ok(true);
            }
        }
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Join(mode) => self.mode = Some(mode),
            Order::Send { sizes } => self.traffic.queue.extend(sizes),
            Order::Load { longest, pause } => {
                self.traffic.load = Some(Load {
                    longest,
                    pause,
                    next: now(),
                });
            }
            Order::Quiet => self.traffic.load = None,
            Order::Ping {
                run,
                count,
                size,
                pause,
            } => self.work = Some(Work::Ping(Pings::new(run, count, size, pause))),
            Order::Flood { run, size, ends_at } => {
                self.work = Some(Work::Flood(Flood::new(run, size, ends_at)));
            }
            Order::Write {
                sizes,
                every,
                ends_at,
            } => self.work = Some(Work::Write(Writes::new(sizes, every, ends_at))),
            Order::Expect { run, total } => self.count.expect(run, total),
        }
    }

    fn take_deliveries(&mut self) -> Result<()> {
        let mut headers = Vec::new();
        for _ in 0..TAKE {
            let Some((_, receiver)) = &mut self.member else {
                break;
            };
            let event = match receiver.take() {
                Ok(None) => break,
                Ok(Some(cpg::Event::Deliver { nodeid, data, .. })) => {
                    if self.mode == Some(Mode::Count) {
                        headers.push((nodeid, Header::read(&data)?));
                        continue;
                    }
                    let (from, print) = (nodeid, Fingerprint::of(&data));
                    Event::Message { from, print }
                }
                Ok(Some(cpg::Event::Confchg {
                    members,
                    left,
                    joined,
                })) => Event::View {
                    at: nanos(machine_clock()),
                    members: processes(&members).iter().map(|(node, _)| *node).collect(),
                    left: processes(&left),
                    joined: processes(&joined),
                },
                Err(error) if error.is_gone() => {
                    self.member = None;
                    self.traffic.queue.clear();
                    Event::Ended
                }
                Err(error) => return Err(error.into()),
            };
            report(&mut self.events, &event)?;
        }
        // The clock is read once for all of them.
        let now = nanos(machine_clock());
        for (node, header) in headers {
            if header.run != writes::RUN {
                self.count.add(node, &header, now)?;
            }
            if let Some(work) = self.work.as_mut().filter(|_| node == self.node) {
                work.note(&header, now);
            }
        }
        Ok(())
    }

    fn send(&mut self) -> Result<()> {
        let Some((sender, _)) = &mut self.member else {
            return Ok(());
        };
        if let Some(work) = &mut self.work
            && let Some(result) = work.step(sender)?
        {
            self.work = None;
            report(&mut self.events, &result)?;
        }
        for _ in 0..SEND {
            let Some(print) = self.traffic.send(sender)? else {
                break;
            };
            report(&mut self.events, &Event::Sent(print))?;
        }
        Ok(())
    }
}

fn report(events: &mut impl Write, event: &Event) -> Result<()> {
    serde_json::to_writer(&mut *events, event)?;
    Ok(events.write_all(b"\n")?)
}

/// Sends a message of a measurement, which does not outlive its daemon. Returns `false` if queues
/// are full, or the membership is changing.
fn try_send(sender: &mut Sender, message: &[u8]) -> Result<bool> {
    match sender.mcast(message) {
        Ok(()) => Ok(true),
        Err(error) if error.is_busy() => Ok(false),
        Err(error) if error.is_gone() => bail!("the daemon is gone"),
        Err(error) => Err(error.into()),
    }
}

fn processes(list: &[Address]) -> Vec<Process> {
    let reason = |reason: Reason| match reason {
        Reason::None => 0,
        Reason::Join => 1,
        Reason::Leave => 2,
        Reason::NodeDown => 3,
        Reason::NodeUp => 4,
        Reason::ProcessDown => 5,
    };
    let mut all: Vec<_> = list
        .iter()
        .map(|it| (it.nodeid, reason(it.reason)))
        .collect();
    all.sort_unstable();
    all
}
