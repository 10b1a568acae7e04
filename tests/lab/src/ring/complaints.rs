//! Finds log lines in which a daemon reports misbehaviour of another daemon.
//!
//! All lines of level warning and above count, and some lines of lower levels, except for those
//! with known other causes. So unexpected complaints count as well.

use crate::corosync::Messaging;

const TROUBLE: [&str; 5] = ["warning", "error", "crit", "alert", "emerg"];

/// Lines of any level about a packet or message that was not understood, was rejected, or did not
/// arrive.
const SUSPECT: [&str; 25] = [
    "FAILED TO RECEIVE",
    "Digest does not match",
    "Unable to decrypt",
    "invalid digest",
    "incorrect",
    "Received a ",
    "Packet rejected",
    "Packet is too short",
    "is too short",
    "version does not match",
    "Discarding packet",
    "unknown messages from socket",
    "Decompressed buffer",
    "bad magic number",
    "unsupported version",
    "wrong type",
    "is corrupted",
    "too big message",
    "unknown message",
    "Unknown node",
    "have expected length",
    "discarding",
    "Assertion",
    "assert",
    "panicked",
];

/// Parts of lines that do not concern other daemons.
const HARMLESS: [&str; 27] = [
    // Containers and virtual machines often forbid both; the daemons work without them.
    "RLIMIT_MEMLOCK",
    "SCHED_RR",
    // No watchdog is configured.
    "[WD    ]",
    // A link goes down because the test disconnects it; at the start, all links are down.
    "has no active links",
    // A tool connected before the start was complete; it retries.
    "Denied connection",
    // The test kills nodes.
    "is unreachable on",
    "Token has not been received in",
    "leave message",
    // The packets of a killed or restarted node arrive before its first ping.
    "not reachable yet. Discarding packet",
    // The address of a killed daemon reports that no process is listening.
    "Connection refused",
    // corosync-lite reports links that go down because a node was killed or isolated, the votes
    // missing as a result, and rings without encryption.
    "is down: ",
    "% of its pings",
    "votes, ",
    "within the non-primary component",
    "everybody on the network",
    "does not compress its own",
    "did not exit cleanly",
    // A node is removed while it runs, or is started before all have reloaded.
    "the address is not in the node list",
    // Corosync treats messages of an old ring like this, but only logs it at debug level.
    "for old ring - discarding",
    "Resource temporarily unavailable",
    // Other tests use the disk and the CPUs.
    "storing the ring id took",
    "process was not scheduled ",
    // Another node announced that it is exiting.
    "exiting with status -1 at cfg.c",
    // With multicast, messages may arrive while the token is held; rings with only Corosync log
    // this as often.
    "message during flush",
    // During a change of keys, libknet tries one after another; if none matches, it logs more than
    // this.
    "debug   [KNET  ] nsscrypto: Digest does not match",
    "debug   [KNET  ] nsscrypto: Received incorrect packet size: 64 for hash size: 64",
    "debug   [KNET  ] opensslcrypto: ",
];

/// Harmless number of retransmit lists: packets on a disconnected link are lost until that is
/// detected, and a busy machine occasionally drops packets.
const RETRANSMIT_LISTS: usize = 200;

/// Replies to pings and MTU probes that arrived too late, which happens when the node gets no CPU
/// time for a while. That the MTU is still found is checked by a separate test (`tools`).
const LATE: [&str; 3] = [
    "higher latency than pong_timeout",
    "not acknowledging packets of this size",
    "This can be caused by this node interface MTU too big",
];

/// Harmless number of late replies; a node that never replies causes hundreds.
const LATE_ANSWERS: usize = 12;

/// Start of the line that names the sender of an unreadable packet; other lines precede it.
const UNREADABLE: &str = "Unable to decrypt packet from ";
const BEFORE_UNREADABLE: [&str; 2] = ["Digest does not match", "Unable to decrypt/auth packet"];

/// What libknet logs about a packet from an address that is not that of one of its links.
const UNKNOWN_SENDER: [&str; 3] = [
    "Unable to determine source link",
    "Packet rejected",
    "Invalid link_id in packet (unconfigured)",
];

/// The lines of a log, except those about unknown senders while Corosync exits. It then stops forwarding data, and
/// removes its links one by one, but still receives from nodes that have not noticed yet.
fn lines_with_known_links(log: &str) -> impl Iterator<Item = &str> {
    let mut is_exiting = false;
    log.lines().filter(move |line| {
        if let Some((_, state)) = line.split_once("Data forwarding is ") {
            is_exiting = state == "disabled";
        }
        !(is_exiting && UNKNOWN_SENDER.iter().any(|text| line.contains(text)))
    })
}

/// Complaints in the log of a daemon. `corosyncs` are the addresses of nodes that run Corosync: if
/// one of them could not read a packet of another, that says nothing about corosync-lite. It
/// happens during a change of keys on a busy machine, because Corosync's threads get the new key
/// one after another.
#[must_use]
pub(crate) fn complaints(kind: Messaging, log: &str, corosyncs: &[String]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for line in lines_with_known_links(log).filter(|line| is_complaint(line)) {
        let sender = line.split_once(UNREADABLE).map(|(_, sender)| sender);
        let is_of = |address: &String| {
            let rest = sender.and_then(|sender| sender.strip_prefix(address.as_str()));
            rest.is_some_and(|rest| rest.starts_with(':'))
        };
        if kind == Messaging::Corosync && corosyncs.iter().any(is_of) {
            let leads = |last: &mut String| BEFORE_UNREADABLE.iter().any(|it| last.contains(it));
            while found.pop_if(leads).is_some() {}
        } else {
            found.push(line.to_owned());
        }
    }
    let lists = log.matches("Retransmit List").count();
    if lists > RETRANSMIT_LISTS {
        found.push(format!("{kind:?} requested retransmissions {lists} times"));
    }
    let late = log.lines().filter(|line| is_late(line)).count();
    if late > LATE_ANSWERS {
        found.push(format!(
            "{kind:?} waited {late} times for responses from other nodes"
        ));
    }
    found
}

fn is_late(line: &str) -> bool {
    LATE.iter().any(|text| line.contains(text))
}

/// Whether a single line of a log is a complaint.
#[must_use]
pub fn is_complaint(line: &str) -> bool {
    let head = line.split('[').next().unwrap_or_default();
    let is_trouble = TROUBLE.iter().any(|word| head.contains(word));
    let is_suspect = SUSPECT.iter().any(|text| line.contains(text));
    (is_trouble || is_suspect) && !is_late(line) && !HARMLESS.iter().any(|text| line.contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complaints_exclude_startup_noise() {
        let log = "Nov 22 03:05:20.412 notice  [MAIN  ] starting up\n\
            Nov 22 03:05:20.863 warning [KNET  ] host: host: 3 has no active links\n\
            Nov 22 03:05:20.863 warning [MAIN  ] Corosync main process was not scheduled (@17953) for 1029.5 ms\n\
            Nov 22 03:05:20.863 debug   [KNET  ] rx: Packet rejected from 10.0.0.1:5405\n\
            Nov 22 03:05:20.863 warning [TOTEM ] something new\n\
            corosync: totemsrp.c:1: f: Assertion `x' failed.\n";
        let found = complaints(Messaging::Corosync, log, &[]);
        assert_eq!(found.len(), 3, "{found:?}");
        let flood = "notice  [TOTEM ] Retransmit List: 1\n".repeat(201);
        assert_eq!(complaints(Messaging::Lite, &flood, &[]).len(), 1);
        let late = "debug   [KNET  ] rx: Incoming pong packet from host: 3 link: 0 has higher latency \
            than pong_timeout. Discarding\n";
        assert_eq!(
            complaints(Messaging::Corosync, late, &[]),
            Vec::<String>::new()
        );
        assert_eq!(
            complaints(Messaging::Corosync, &late.repeat(13), &[]).len(),
            1
        );
    }

    #[test]
    fn unknown_sender_counts_unless_corosync_exits() {
        let start = "debug   [KNET  ] handle: Data forwarding is enabled\n";
        let exit = "debug   [KNET  ] handle: Data forwarding is disabled\n";
        let unknown = "debug   [KNET  ] rx: Unable to determine source link for data packet. \
            Discarding packet.\n";
        let short = "debug   [KNET  ] rx: Packet is too short: 3\n";
        let count = |lines: &[&str]| complaints(Messaging::Corosync, &lines.concat(), &[]).len();
        assert_eq!(count(&[start, exit, unknown]), 0);
        assert_eq!(count(&[start, exit, short]), 1);
        assert_eq!(count(&[start, unknown, exit]), 1);
        assert_eq!(count(&[start, exit, start, unknown]), 1);
    }

    #[test]
    fn complaints_exclude_known_corosync_messages() {
        let log = "error   [KNET  ] nsscrypto: Digest does not match. Check crypto key and configuration.\n\
            debug   [KNET  ] rx: Unable to decrypt/auth packet\n\
            error   [KNET  ] rx: Unable to decrypt packet from 10.77.0.2:5405 (size 496)!\n";
        let both = log.to_owned() + &log.replace("0.2:", "0.20:");
        let second = ["10.77.0.2".to_owned()];
        assert_eq!(complaints(Messaging::Corosync, &both, &[]).len(), 6);
        let left = complaints(Messaging::Corosync, &both, &second);
        assert_eq!(left.len(), 3, "{left:?}");
        assert!(left[2].contains("10.77.0.20"));
        assert_eq!(complaints(Messaging::Lite, log, &second).len(), 3);
    }
}
