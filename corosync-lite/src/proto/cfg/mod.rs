//! Cluster-wide commands: reload, key change, kill and shutdown, plus link queries from tools.
//!
//! A core without I/O. It takes client requests and group messages; `Cfg::poll_output` returns
//! the actions in order. Questions about the ring go through `View`.
//!
//! Commands that concern the cluster are executed when they come back in the total order, on the
//! sender too, so all nodes execute them at the same point in the stream.
//!
//! Reload requests that arrive during a reload are combined into a single one after it.
//!
//! The transport decides when to use a new key. This core only announces the steps of this node, as
//! members that run another version of this program wait for them.
//!
//! Invariants: each request gets one response, unless its client disconnects. Memory use depends only
//! on the number of clients, whatever the network or a client sends.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Instant;

use bytes::Bytes;

use super::srp::Lane;
use crate::service::cfg::{Event, Request, Response};
use crate::service::{ClientId, Status};
use crate::wire::NodeId;
use crate::wire::cfg::{CryptoPhase, Message};
use crate::wire::fields::Source;

mod view;
mod vote;

#[cfg(test)]
pub(crate) use view::LinkState;
pub(crate) use view::{FromConfig, View};
use vote::{Decision, Vote};

/// The only version of the response to [`Request::NodeStatus`].
const NODE_STATUS_VERSION: u32 = 1;
/// Maximum length of a reason, including its NUL.
const REASON_MAX: usize = 256;

/// An action for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message to all nodes.
    Mcast {
        /// Always [`Lane::Ordinary`].
        lane: Lane,
        /// The message.
        message: Message,
    },
    /// Respond to a client.
    Respond(ClientId, Response),
    /// Send an event to a client.
    Event(ClientId, Event),
    /// Read the configuration file and apply it before anything else is delivered, then call
    /// `Cfg::reload_done`.
    Reload,
    /// Reopen the log files.
    ReopenLogs,
    /// A member sends with the new key. If it runs Corosync, it has dropped the old one by now, so this
    /// node must not pass the token on with that one.
    FollowKeys,
    /// Leave the ring cleanly and stop.
    Shutdown,
    /// Stop at once with exit status 255, without leaving the ring.
    Killed {
        /// Who asked for it.
        by: NodeId,
        /// The reason, in printable characters.
        reason: String,
    },
    /// Write to the log.
    Log(Log),
}

/// An event for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// A node requested a reload on all nodes.
    ReloadAsked {
        /// The requesting node.
        by: NodeId,
    },
    /// A node requested that another one be killed.
    KillAsked {
        /// The node to kill.
        node: NodeId,
        /// The requesting node.
        by: NodeId,
    },
    /// A node leaves at the request of a local client.
    ShutDown {
        /// The leaving node.
        node: NodeId,
    },
    /// A vote on the shutdown of this node has ended.
    ShutdownVote {
        /// Whether the node stops.
        stops: bool,
        /// Clients that agreed.
        yes: usize,
        /// Clients that refused.
        no: usize,
        /// Clients that did not reply in time.
        silent: usize,
    },
}

/// The result of a reload for this service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reloaded {
    /// The new configuration is active.
    Applied {
        /// The transport has a new key, cipher or hash, but does not send with it yet.
        keys_changed: bool,
    },
    /// The running configuration is unchanged.
    Refused,
}

/// The command service of one node.
#[derive(Debug)]
pub struct Cfg {
    local: NodeId,
    /// Clients to ask before a shutdown.
    trackers: BTreeSet<ClientId>,
    vote: Option<Vote>,
    /// Clients whose reload was multicast but has not been delivered yet.
    asked: BTreeSet<ClientId>,
    /// The reload in progress and the clients waiting for it.
    running: Option<BTreeSet<ClientId>>,
    /// The following reload and the clients waiting for it.
    next: Option<BTreeSet<ClientId>>,
    output: VecDeque<Output>,
}

impl Cfg {
    /// Creates the service on node `local`.
    #[must_use]
    pub(crate) fn new(local: NodeId) -> Self {
        Self {
            local,
            trackers: BTreeSet::new(),
            vote: None,
            asked: BTreeSet::new(),
            running: None,
            next: None,
            output: VecDeque::new(),
        }
    }

    /// Handles a request.
    pub(crate) fn handle_request(
        &mut self,
        now: Instant,
        client: ClientId,
        request: Request,
        view: &dyn View,
    ) {
        let response = match request {
            Request::RingStatus => Response::RingStatus(view::ring_status(view)),
            // Links recover automatically.
            Request::RingReenable => Response::RingReenable(Status::NOT_SUPPORTED),
            Request::KillNode { nodeid, reason } => self.kill(NodeId(nodeid), &reason, view),
            Request::TryShutdown { flags } => return self.try_shutdown(now, client, flags, view),
            Request::ReplyToShutdown { yes } => return self.reply(client, yes),
            Request::NodeAddresses { nodeid } => Response::NodeAddresses(addresses(nodeid, view)),
            Request::LocalNode => Response::LocalNode(view.local().0),
            Request::Reload => return self.ask_for_reload(client),
            Request::ReopenLogs => {
                self.output.push_back(Output::ReopenLogs);
                Response::ReopenLogs(Status::OK)
            }
            Request::NodeStatus { nodeid, version } => {
                let status = view::node_status(NodeId(nodeid), view);
                Response::NodeStatus(Box::new(match status {
                    None => Err(Status::FAILED_OPERATION),
                    Some(_) if version != NODE_STATUS_VERSION => Err(Status::NOT_SUPPORTED),
                    Some(status) => Ok(status),
                }))
            }
            Request::TrackStart => {
                self.start_tracking(client);
                Response::TrackStart(Status::OK)
            }
            Request::TrackStop => {
                self.stop_tracking(client);
                Response::TrackStop(Status::OK)
            }
        };
        self.respond(client, response);
    }

    /// Forgets a client. If it was asked about a shutdown, it no longer objects.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        self.asked.remove(&client);
        for waiting in [&mut self.running, &mut self.next].into_iter().flatten() {
            waiting.remove(&client);
        }
        if self.vote.as_ref().is_some_and(|vote| vote.asker == client) {
            self.vote = None;
        }
        self.stop_tracking(client);
    }

    /// Handles the group's messages in total order, including this node's own.
    pub(crate) fn handle_message(&mut self, sender: NodeId, message: &Message) {
        match message {
            Message::CryptoReconfig(CryptoPhase::Cleanup) if sender != self.local => {
                self.output.push_back(Output::FollowKeys);
            }
            Message::RingReenable(_) | Message::CryptoReconfig(_) => {}
            Message::KillNode { node, reason } if *node == self.local => {
                self.output.push_back(Output::Killed {
                    by: sender,
                    reason: printable(reason),
                });
            }
            Message::KillNode { node, .. } => self.log(Log::KillAsked {
                node: *node,
                by: sender,
            }),
            Message::Shutdown => {
                self.log(Log::ShutDown { node: sender });
                if sender == self.local {
                    self.output.push_back(Output::Shutdown);
                }
            }
            Message::Reload(source) => {
                let connection = ClientId(source.connection);
                let own = sender == self.local && self.asked.remove(&connection);
                self.log(Log::ReloadAsked { by: sender });
                self.reload(own.then_some(connection));
            }
        }
    }

    /// This node has loaded a new key.
    pub(crate) fn keys_loaded(&mut self) {
        self.mcast(Message::CryptoReconfig(CryptoPhase::Activate));
    }

    /// This node sends with the new key.
    pub(crate) fn keys_used(&mut self) {
        self.mcast(Message::CryptoReconfig(CryptoPhase::Cleanup));
    }

    /// Whether a reload is in progress.
    #[must_use]
    pub(crate) fn is_reloading(&self) -> bool {
        self.running.is_some()
    }

    /// Reports the result of [`Output::Reload`].
    pub(crate) fn reload_done(&mut self, result: Reloaded) {
        let Some(waiting) = self.running.take() else {
            return;
        };
        if let Reloaded::Applied { keys_changed: true } = result {
            self.keys_loaded();
        }
        let status = match result {
            Reloaded::Applied { .. } => Status::OK,
            Reloaded::Refused => Status::INVALID_PARAM,
        };
        for client in waiting {
            self.respond(client, Response::Reload(status));
        }
        if let Some(next) = self.next.take() {
            self.running = Some(next);
            self.output.push_back(Output::Reload);
        }
    }

    /// Ends a vote that has timed out.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let Some(vote) = self.vote.as_mut() else {
            return;
        };
        if now < vote.deadline {
            return;
        }
        vote.end();
        let flags = vote.flags;
        self.count_votes();
        for client in &self.trackers {
            let event = Event {
                status: Status::TIMEOUT,
                flags,
            };
            self.output.push_back(Output::Event(*client, event));
        }
    }

    /// When [`Self::handle_timeout`] is due.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.vote.as_ref().map(|vote| vote.deadline)
    }

    /// The next action.
    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }

    fn kill(&mut self, node: NodeId, reason: &str, view: &dyn View) -> Response {
        if !view.is_member(node) {
            return Response::KillNode(Status::NOT_EXIST);
        }
        let mut reason = reason.as_bytes().to_vec();
        reason.truncate(REASON_MAX - 1);
        reason.push(0);
        self.mcast(Message::KillNode {
            node,
            reason: Bytes::from(reason),
        });
        Response::KillNode(Status::OK)
    }

    fn try_shutdown(&mut self, now: Instant, client: ClientId, flags: u32, view: &dyn View) {
        if flags == vote::IMMEDIATE {
            return self.agree(client);
        }
        if self.vote.is_some() {
            return self.respond(client, Response::TryShutdown(Status::EXIST));
        }
        let voters = self.trackers.iter().copied().filter(|id| *id != client);
        let vote = Vote::new(client, flags, now + view.shutdown_timeout(), voters);
        for voter in vote.silent() {
            self.output.push_back(Output::Event(voter, vote.question()));
        }
        if vote.decision().is_some() {
            // There is no client to ask.
            return self.agree(client);
        }
        self.vote = Some(vote);
    }

    /// The client that requested the shutdown gets its response before the one that just agreed.
    fn reply(&mut self, client: ClientId, yes: bool) {
        let counts = self
            .vote
            .as_mut()
            .is_some_and(|vote| vote.reply(client, yes));
        self.count_votes();
        let status = if counts { Status::OK } else { Status::ACCESS };
        self.respond(client, Response::ReplyToShutdown(status));
    }

    fn start_tracking(&mut self, client: ClientId) {
        if !self.trackers.insert(client) {
            return;
        }
        if let Some(vote) = self.vote.as_mut().filter(|vote| vote.asker != client) {
            vote.add(client);
            let question = vote.question();
            self.output.push_back(Output::Event(client, question));
        }
    }

    fn stop_tracking(&mut self, client: ClientId) {
        if self.trackers.remove(&client)
            && let Some(vote) = self.vote.as_mut()
        {
            vote.reply(client, true);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let Some(vote) = self.vote.take() else {
            return;
        };
        let Some(Decision { stops, log }) = vote.decision() else {
            self.vote = Some(vote);
            return;
        };
        self.log(log);
        if stops {
            self.agree(vote.asker);
        } else {
            self.respond(vote.asker, Response::TryShutdown(Status::BUSY));
        }
    }

    fn agree(&mut self, client: ClientId) {
        self.respond(client, Response::TryShutdown(Status::OK));
        self.mcast(Message::Shutdown);
    }

    fn ask_for_reload(&mut self, client: ClientId) {
        let waits = [&self.running, &self.next]
            .into_iter()
            .flatten()
            .any(|clients| clients.contains(&client));
        // Client libraries send one request at a time; a second reload from the same client is
        // rejected.
        if waits || !self.asked.insert(client) {
            return self.respond(client, Response::Reload(Status::TRY_AGAIN));
        }
        self.mcast(Message::Reload(Source {
            node: self.local,
            connection: client.0,
        }));
    }

    /// Reloads on this node alone; `client` gets the result.
    fn reload(&mut self, client: Option<ClientId>) {
        if self.running.is_some() {
            self.next.get_or_insert_default().extend(client);
        } else {
            self.running = Some(client.into_iter().collect());
            self.output.push_back(Output::Reload);
        }
    }

    fn mcast(&mut self, message: Message) {
        self.output.push_back(Output::Mcast {
            lane: Lane::Ordinary,
            message,
        });
    }

    fn respond(&mut self, client: ClientId, response: Response) {
        self.output.push_back(Output::Respond(client, response));
    }

    fn log(&mut self, log: Log) {
        self.output.push_back(Output::Log(log));
    }
}

fn addresses(nodeid: u32, view: &dyn View) -> Result<Vec<IpAddr>, Status> {
    let node = if nodeid == 0 {
        view.local()
    } else {
        NodeId(nodeid)
    };
    let addresses = view.addresses(node);
    if addresses.is_empty() {
        return Err(Status::NOT_EXIST);
    }
    Ok(addresses.into_values().collect())
}

/// Makes untrusted text safe for a log line.
fn printable(text: &[u8]) -> String {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let shown = |c: char| if c.is_control() { '?' } else { c };
    String::from_utf8_lossy(text).chars().map(shown).collect()
}

#[cfg(test)]
mod tests;
