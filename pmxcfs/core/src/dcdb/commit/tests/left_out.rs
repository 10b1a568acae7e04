//! A daemon that hangs for good holds nothing up, unless going on without it would be unsafe.

use super::*;
use crate::memdb::LOCK_LIFETIME_SECS;

const LOCK: &str = "priv/lock/l";
const ALL: [u32; 3] = [1, 2, 3];

impl Cluster {
    /// Stops a daemon for so many seconds, while all hosts stay in the ring.
    fn restart_after(&mut self, id: u32, seconds: u64) -> &mut Self {
        let ring = ALL.to_vec();
        self.restart(id, |_, _| {});
        self.pause(id).wait(seconds);
        self.node(id).paused = None;
        let (now, node) = (self.now, self.node(id));
        node.reaches = ring.clone();
        let quorum = QuorumState {
            is_quorate: true,
            is_forced: false,
            ring,
        };
        node.core.handle_quorum(now, quorum);
        self
    }

    fn request_unlock(&mut self, id: u32) -> &mut Self {
        let (now, node) = (self.now, self.node(id));
        node.core.request_unlock(now, &LOCK.into()).unwrap();
        self
    }

    #[track_caller]
    fn saves(&mut self, id: u32, path: &'static str, seconds: u64) {
        let events = self.mkdir(id, path).wait(seconds);
        assert!(events.contains(&format!("n{id} done")), "{events}");
    }
}

/// n1 and n2, and a node that only votes.
fn with_voter() -> Cluster {
    let mut c = Cluster::new(3);
    c.pause(3).node(3).reaches.clear();
    c.form(&[1, 2], &ALL).wait(1);
    c.mkdir(1, "priv").mkdir(1, "priv/lock").wait(1);
    c
}

#[test]
fn lock_expires_whichever_member_hangs() {
    for (count, hung, other) in [(3, 1, 2), (3, 3, 1), (2, 1, 2)] {
        let mut c = Cluster::new(count);
        c.mkdir(hung, "priv").mkdir(hung, "priv/lock");
        c.saves(hung, LOCK, 0);
        c.pause(hung).wait(LOCK_LIFETIME_SECS - 1);
        c.request_unlock(other).wait(2);
        assert!(c.node(other).core.tree().find(LOCK.as_bytes()).is_some());
        c.request_unlock(other).wait(5);
        assert!(!c.node(other).shows(LOCK));
        c.saves(other, LOCK, 5);
        // It answers both requests late, which must not end the new holder's lock.
        let events = c.resume(hung).mkdir(hung, LOCK).wait(5);
        assert!(events.contains(&format!("n{hung} EEXIST")), "{events}");
    }
}

#[test]
fn restarted_members_learn_who_is_left_out() {
    for (hung, first, second) in [(1, 2, 3), (3, 2, 1), (2, 1, 3)] {
        let mut c = Cluster::new(3);
        c.pause(hung).restart_after(first, 1).saves(first, "a", 5);
        // However long the other one waits alone, it does not forget.
        c.restart_after(second, 200).saves(second, "b", 1);
        c.restart_after(first, 1).saves(first, "c", 1);
        assert_eq!(c.node(first).core.left_out_nodes(), [hung]);
        c.resume(hung).wait(2);
        assert!(c.node(hung).shows("c") && c.node(first).core.left_out_nodes().is_empty());
    }
}

#[test]
fn wait_does_not_grow_if_the_host_of_a_hanging_daemon_keeps_losing_its_link() {
    let mut c = Cluster::new(3);
    c.pause(3);
    for path in ["a", "b", "c", "d"] {
        c.form(&[1, 2], &[1, 2]).wait(1);
        c.form(&ALL, &ALL).saves(1, path, 5);
    }
}

#[test]
fn all_wait_and_name_the_member_if_none_has_kept_running() {
    let mut c = Cluster::new(3);
    c.pause(3).restart_after(1, 1).saves(1, "a", 5);
    c.restart(2, |_, _| {});
    c.pause(2).restart_after(1, 1).wait(1);
    c.restart_after(2, 0).wait(10);
    for id in [1, 2] {
        let core = &c.node(id).core;
        assert!(core.writable().is_err() && core.awaited_nodes() == [3]);
    }
    c.resume(3).wait(2);
    c.saves(3, "b", 0);
    assert!(c.node(3).shows("a") && c.node(1).core.awaited_nodes().is_empty());
}

#[test]
fn member_that_is_left_out_still_counts_in_the_size_of_a_majority() {
    let mut c = Cluster::new(3);
    c.pause(3).restart_after(1, 1).saves(1, "a", 5);
    c.restart(2, |_, _| {});
    assert!(!c.pause(2).mkdir(1, "b").wait(30).contains("done"));
    assert_eq!(c.node(1).core.awaited_nodes(), [3]);
}

#[test]
fn skipped_ring_waits_for_no_member_that_is_left_out() {
    // Not every member has to notice the ring.
    for notices in [true, false] {
        let mut c = with_voter();
        c.pause(2).skip_ring(&[1]).saves(1, "a", 5);
        c.skip_ring(&[1]).saves(1, LOCK, 0);
        if notices {
            c.skip_ring(&[2]);
        }
        let events = c.resume(2).mkdir(2, LOCK).wait(1);
        assert!(events.contains("n2 EEXIST"), "{events}");
        assert_eq!(events.matches("session").count(), 2, "{events}");
    }
}

#[test]
fn member_that_is_left_out_grants_no_lock_that_it_has_missed() {
    for notices in [true, false] {
        let mut c = with_voter();
        c.pause(2).saves(1, "a", 5);
        let before = c.node(2).paused.as_ref().unwrap().len();
        c.saves(1, LOCK, 0);
        c.node(2).paused.as_mut().unwrap().truncate(before);
        c.skip_ring(&[1]).saves(1, "b", 0);
        if notices {
            c.skip_ring(&[2]);
        }
        let events = c.resume(2).mkdir(2, LOCK).wait(10);
        assert!(!events.contains("n2 done"), "{events}");
        assert!(c.mkdir(2, LOCK).wait(1).contains("n2 EEXIST"));
        let lock = c.node(2).core.tree().find(LOCK.as_bytes());
        assert_eq!(lock.unwrap().writer, 1);
    }
}

#[test]
fn new_votes_wait_for_no_member_that_is_left_out() {
    let vote_twice = |c: &mut Cluster, id: u32| {
        let mut list = node_list(c.nodes.len().try_into().unwrap());
        list.nodes[id as usize - 1].votes = 2;
        for node in c.nodes.iter_mut().filter(|it| it.paused.is_none()) {
            node.core.handle_nodes(c.now, list.clone());
        }
        c.wait(2)
    };
    let mut c = Cluster::new(3);
    c.pause(1).saves(2, "a", 5);
    assert!(vote_twice(&mut c, 2).contains("n3 session"));

    // Here the synchronization could not do without n2, so it is put off.
    let mut c = Cluster::new(2);
    c.pause(2).saves(1, "a", 5);
    assert_eq!(vote_twice(&mut c, 2), "");
    c.saves(1, "b", 0);
    assert!(c.resume(2).wait(2).contains("n1 session"));
}

#[test]
fn trees_are_verified_while_the_lowest_member_hangs() {
    let mut c = Cluster::new(3);
    c.pause(1).saves(2, "a", 5);
    // n3 misses a change, and nothing shows that to it.
    c.pause(3).mkdir(2, "b").wait(0);
    c.node(3).paused = None;
    let events = c.wait(crate::dfsm::VERIFY_INTERVAL_SECS);
    assert!(events.contains("n3 leaves"), "{events}");
}

#[test]
fn member_that_may_have_missed_a_lock_does_not_go_on_alone() {
    // The others were a majority without it, or it has read that they have stopped waiting for it.
    for (mut c, slow, others) in [(Cluster::new(3), 3, &[1, 2][..]), (with_voter(), 2, &[1])] {
        c.pause(slow).saves(1, "a", 5);
        let read = c.node(slow).paused.as_ref().unwrap().len() * usize::from(slow == 2);
        c.saves(1, "lock", 0);
        c.node(slow).paused.as_mut().unwrap().truncate(read);
        others.iter().for_each(|id| _ = c.pause(*id));
        let events = c
            .resume(slow)
            .skip_ring(&[slow])
            .mkdir(slow, "lock")
            .wait(40);
        assert!(!events.contains("done"), "{events}");
        assert!(!c.node(slow).core.awaited_nodes().is_empty());
    }
}

#[test]
fn node_gets_the_tree_although_its_sender_hangs() {
    // A slow leader leaves the updates to n2.
    for (is_leader_slow, sender) in [(false, 1), (true, 2)] {
        let (mut c, all) = (Cluster::new(5), [1, 2, 3, 4, 5]);
        c.form(&[5], &[5])
            .form(&all[..4], &all[..4])
            .saves(1, "a", 1);
        if is_leader_slow {
            c.pause(1).saves(2, "b", 5);
            c.resume(1).wait(1);
        }
        c.refuses_updates = true;
        c.form(&all, &all).wait(0);
        c.pause(sender).refuses_updates = false;
        c.wait(10);
        assert!(c.node(5).shows("a") && c.node(5).core.writable().is_ok());
    }
}
