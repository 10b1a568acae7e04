//! Configuration changes at run time. None of them cuts off a listed node, as the transport keeps the addresses and
//! links in use until those of the new file have answered.

use std::time::Instant;

use super::log::Level;
use super::surface::Output;
use super::{Node, log_text, settings};
use crate::config::{Change, Refusal, Reload, ReloadPlan, check_ids};
use crate::proto::cfg::Reloaded;
use crate::proto::{keys, knet};
use crate::wire::NodeId;

impl Node {
    /// Applies a configuration that was read after [`Output::Reload`] and compared with
    /// [`Node::config`]. One that gives a member another ID is refused.
    pub fn reload(&mut self, now: Instant, reload: &Reload) {
        let is_member = |id| self.members.contains(&NodeId(id));
        if let Err(cut_off) = check_ids(&self.config, &reload.plan.config, is_member) {
            return self.reload_failed(now, &Refusal::CutOff(cut_off));
        }
        if !self.accepts_file(Some(reload)) {
            return;
        }
        self.apply(now, &reload.plan, true);
        for note in &reload.notes {
            self.log_line(log_text::of_reload(note));
        }
        self.cmap.reloaded(Ok(&self.config));
        let keys_changed = reload.keys_changed();
        self.finish(now, Reloaded::Applied { keys_changed });
    }

    /// Applies the result of [`Reload::of_names`].
    pub(crate) fn names_found(&mut self, now: Instant, found: &Reload) {
        self.apply(now, &found.plan, false);
        for note in &found.notes {
            self.log_line((Level::Info, note.to_string()));
        }
        let config = &self.config;
        self.cmap.update(|map| keys::put_config(map, config));
        self.settle(now);
    }

    /// The configuration could not be read or is invalid; the running one is kept.
    pub fn reload_failed(&mut self, now: Instant, refusal: &Refusal) {
        if !self.accepts_file(None) {
            return;
        }
        self.log_line((Level::Error, format!("reload refused: {refusal}")));
        self.cmap.reloaded(Err(refusal));
        self.finish(now, Reloaded::Refused);
    }

    /// The transport has closed a path that the configuration had dropped.
    pub(super) fn path_closed(&mut self, now: Instant, node: NodeId, path: knet::Path) {
        self.log_line(log_text::of_closed_path(node, path));
        self.unreadable.excuse(now, node, path.remote.ip());
        let socket = settings::socket_of_link(path.link, path.local);
        if !self.sockets().contains(&socket) {
            self.outputs.push_back(Output::Sockets);
        }
    }

    /// Continues with the messages received in the meantime, unless another reload follows.
    fn finish(&mut self, now: Instant, result: Reloaded) {
        self.cfg.reload_done(result);
        if !self.cfg.is_reloading() {
            self.deferred.release();
        }
        self.settle(now);
    }

    /// Applies a configuration. `is_reload`: whether the file was read again; then the votes are those of
    /// the file.
    pub(super) fn apply(&mut self, now: Instant, plan: &ReloadPlan, is_reload: bool) {
        let sockets = self.sockets();
        let rekey = plan.changes.contains(&Change::Crypto);
        let config = plan.config.clone();
        if let Err(error) = self.transport.reconfigure(now, &config, self.local, rekey) {
            // The configuration was checked, so only the cryptographic library can reject it.
            self.log_line((Level::Error, format!("transport: {error}")));
        }
        let parameters = settings::ring(&config);
        self.srp.reconfigure(parameters);
        if is_reload || plan.changes.contains(&Change::Quorum) {
            self.quorum.reload(&config);
        }
        self.config = config;
        self.announce_timeouts();
        if self.sockets() != sockets {
            self.outputs.push_back(Output::Sockets);
        }
    }
}
