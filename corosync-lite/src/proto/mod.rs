//! Protocol cores: state machines without sockets, clocks, threads or their own randomness.
//!
//! These details differ from Corosync on purpose:
//!
//! | Corosync | corosync-lite |
//! |---|---|
//! | detects replays by a 16-bit sequence number | compares a datagram's bytes with recent ones, so a restarted peer is accepted at once |
//! | takes a link down on ICMP "unreachable" | pings rapidly first, since anyone can forge ICMP |
//! | ignores ICMP "too large" | probes the current size, at most once a second |
//! | pings at its own pace on each side | answers a ping with a ping, so the first messages are not lost |
//! | counts withdrawn membership proposals, so five nodes can form and break rings forever | does not count them |
//! | ignores its exclusion until its own timers expire | leaves at once, so it does not stay quorate |
//! | accepts a token from any node, so two can assign the same number | accepts only the predecessor's, and rejects impossible numbers in tokens and joins |
//! | gives new members only the end of an interrupted message | retransmits it whole |
//!
//! These details of the local services differ too:
//!
//! - The lists, queues and keys of unknown nodes are limited.
//! - After an interrupted exchange of process groups, the lists are discarded. Nodes that have gone
//!   through other memberships count as gone until the next exchange, so all nodes have the same
//!   view.
//! - A process does not receive messages meant for its predecessor, as it can with Corosync.
//! - `cpg_zcb_alloc` reads only the client's own files in `/dev/shm`. Corosync maps any file, as
//!   root, and the client can truncate it.
//! - `stats.knet.handle.*_time_*` is not measured, which saves a clock call per packet.
//!   `stats.knet.handle.dropped.*`, `stats.knet.nodeN.linkL.ping_loss`, `stats.srp.token_retx`,
//!   `stats.srp.back_offs` and `stats.srp.backing_off` are additions.
//! - `totem.interface.N.bindnetaddr` survives a reload. Trackers of `stats.ipcs.` see every
//!   connection at once, however short.
//! - Votes that nodes have announced in an interrupted synchronization are discarded, or nodes would disagree with
//!   those that they meet next.
//! - With `allow_downscale`, the expected votes are never shown below the configured value.
pub mod cfg;
pub mod cmap;
pub mod cpg;
pub mod keys;
pub mod knet;
pub mod node;
pub mod pg;
pub mod plain;
pub mod quorum;
pub mod srp;
pub mod sync;
