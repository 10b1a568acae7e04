//! A state machine together with its application, for groups whose application needs no arguments of its own with an
//! input: the status group, and the tests' models of the C daemon.

use bytes::Bytes;

use super::{Action, App, Dfsm, Mode};
use crate::wire::MemberId;

/// The application `A`, and the state machine that replicates it.
#[derive(Clone, Debug)]
pub struct Replicated<A> {
    pub(super) dfsm: Dfsm,
    app: A,
}

impl<A: App> Replicated<A> {
    /// A process that has not yet joined.
    pub fn new(app: A, own: MemberId) -> Self {
        let dfsm = Dfsm::new(A::PROTOCOL, own);
        Self { dfsm, app }
    }

    /// The application.
    pub fn app(&self) -> &A {
        &self.app
    }

    /// The application.
    pub fn app_mut(&mut self) -> &mut A {
        &mut self.app
    }

    /// See [`Dfsm::own`].
    pub fn own(&self) -> MemberId {
        self.dfsm.own()
    }

    /// See [`Dfsm::set_own`].
    pub fn set_own(&mut self, own: MemberId) {
        self.dfsm.set_own(own);
    }

    /// See [`Dfsm::mode`].
    pub fn mode(&self) -> Mode {
        self.dfsm.mode()
    }

    /// See [`Dfsm::members`].
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.dfsm.members()
    }

    /// See [`Dfsm::queued`].
    pub fn queued(&self) -> usize {
        self.dfsm.queued()
    }

    /// See [`Dfsm::poll_action`].
    #[must_use]
    pub fn poll_action(&mut self) -> Option<Action> {
        self.dfsm.poll_action()
    }

    /// See [`Dfsm::make_normal`].
    #[must_use]
    pub fn make_normal(&mut self, now: u32, subtype: u16, payload: Bytes) -> (u64, Bytes) {
        self.dfsm.make_normal(now, subtype, payload)
    }

    /// See [`Dfsm::handle_membership`].
    pub fn handle_membership(&mut self, now: u64, members: &[MemberId], joined: bool) {
        self.dfsm
            .handle_membership(&mut self.app, now, members, joined);
    }

    /// See [`Dfsm::handle_message`].
    pub fn handle_message(&mut self, now: u64, from: MemberId, bytes: &Bytes) {
        self.dfsm.handle_message(&mut self.app, now, from, bytes);
    }

    /// See [`Dfsm::handle_tick`].
    pub fn handle_tick(&mut self, now: u64) {
        self.dfsm.handle_tick(&mut self.app, now);
    }

    /// See [`Dfsm::handle_send_failure`].
    pub fn handle_send_failure(&mut self, error: &str) {
        self.dfsm.handle_send_failure(error);
    }

    /// See [`Dfsm::do_without`].
    pub fn do_without(&mut self, now: u64, nodes: &[u32]) {
        self.dfsm.do_without(&mut self.app, now, nodes);
    }

    /// See [`Dfsm::wait_longer`].
    pub fn wait_longer(&mut self, now: u64) {
        self.dfsm.wait_longer(now);
    }

    /// See [`Dfsm::restart`].
    pub fn restart(&mut self) {
        self.dfsm.restart();
    }
}
