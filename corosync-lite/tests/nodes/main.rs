//! Runs whole nodes in memory through their public interface: rings form over each transport,
//! clients exchange messages, nodes leave and join.

#![expect(clippy::unwrap_used, reason = "a test that cannot continue has failed")]

mod membership;
mod messages;
mod net;
mod order;
mod running;
mod steady;
mod unreadable;
