//! The requests of clients to the daemon.

use bytes::Bytes;
use pmxcfs::{
    dcdb::commit::Request,
    dfsm::Mode,
    memdb::{Op, Tree},
    status::LogRequest,
};

use super::{Daemon, Engine, Env};
use crate::replication::{
    net::Group,
    undone::Drawn,
    workload::{self, Operation},
};

/// A call that waits for its answer.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) client: usize,
    /// When it began, unless the daemon had yet to join the cluster.
    pub(super) begun_ms: Option<u64>,
    /// How many traced changes had been acknowledged when it began.
    pub(super) before: usize,
    pub(super) token: Option<Bytes>,
    /// A change for the rule that nothing comes back.
    pub(super) undoing: Option<Drawn>,
    /// For `fsync`: the tree that was published when it began.
    pub(super) synced: Option<Tree>,
    /// Whether its answer was decided before the daemon took in that it had lost quorum.
    pub(super) is_settled: bool,
}

impl Daemon {
    /// Does what a client wants. Returns whether the client waits for an answer.
    pub(crate) fn serve(&mut self, env: &mut Env, client: usize, operation: Operation) -> bool {
        let mut call = Call {
            client,
            begun_ms: self.has_joined.then_some(env.now_ms),
            before: env.check.traced(),
            token: None,
            undoing: None,
            synced: None,
            is_settled: false,
        };
        let generation = self.published.generation();
        let is_checked = !matches!(operation, Operation::Unchecked(_));
        let request = match operation {
            Operation::Change(op) | Operation::Unchecked(op) => Request::Change(op, generation),
            Operation::Unlock(path) => {
                // Not waited for: the client asks again.
                self.with_committer(env, |it, now| drop(it.request_unlock(now, &path)));
                Request::Change(Op::Mtime { path, mtime: 0 }, generation)
            }
            Operation::Trace if env.options.undoes && env.rng.chance(800) => {
                let drawn = env.check.undone.draw(&mut env.rng, &self.published);
                Request::Change(call.undoing.insert(drawn).op.clone(), generation)
            }
            Operation::Trace => {
                let token = call.token.insert(env.check.token());
                Request::Change(workload::traced_file(token, self.takes_saves()), generation)
            }
            // Next to daemons of the old protocol, appends may overwrite each other.
            Operation::Append if env.options.legacy > 0 => return false,
            Operation::Append => {
                Request::Append(workload::traced_line(call.token.insert(env.check.token())))
            }
            Operation::Sync => {
                call.synced = Some(self.published.clone());
                Request::Sync
            }
            Operation::Key(key, value) => {
                self.set_key(env, &key, value);
                return false;
            }
            Operation::Log(text) => {
                self.log(env, &text);
                return false;
            }
        };
        self.tickets += 1;
        let now = self.now(env);
        match (&mut self.config, request) {
            (Engine::Current(it), request) => it.handle_request(now, self.tickets, request),
            (Engine::Legacy(it), Request::Change(op, _)) => {
                it.propose(now.unix, self.tickets, op, is_checked);
            }
            (Engine::Legacy(_), _) => return false,
        }
        self.calls.insert(self.tickets, call);
        self.has_input = true;
        true
    }

    /// Whether a mount would make a save one change now.
    fn takes_saves(&self) -> bool {
        matches!(&self.config, Engine::Current(it) if it.takes_saves())
    }

    /// The tree that readers get, if the mount has write bits.
    pub(in crate::replication) fn writable_tree(&self) -> Option<&Tree> {
        let is_writable = matches!(&self.config, Engine::Current(it) if it.writable().is_ok());
        (self.is_up && is_writable).then_some(&self.published)
    }

    /// Sets a status key for a client; an empty value removes the key.
    fn set_key(&mut self, env: &mut Env, key: &[u8], value: Bytes) {
        let now = self.now(env).unix;
        if let Ok(message) = self.status.app_mut().set(now, key, value) {
            self.send_status(env, message.subtype, message.payload);
        }
    }

    /// Writes a client's entry to the cluster log.
    fn log(&mut self, env: &mut Env, text: &[u8]) {
        let now = self.now(env).unix;
        let request = LogRequest {
            pid: 1,
            priority: 6,
            ident: b"root",
            tag: b"sim",
            text,
        };
        if let Some(message) = self.status.app_mut().log(now, &request) {
            self.send_status(env, message.subtype, message.payload);
        }
    }

    fn send_status(&mut self, env: &mut Env, subtype: u16, payload: Bytes) {
        if self.status.mode() == Mode::Synced {
            let now = self.now(env).unix;
            let (_, bytes) = self.status.make_normal(now, subtype, payload);
            // If this fails, the next synchronization transfers the value.
            env.net.send(Group::Status, self.member, &bytes).ok();
        }
    }
}
