//! Rate limits for failed logins.
//!
//! Each address has a budget of failed logins, which refills slowly; so do its network and the
//! server as a whole. If a budget is used up, logins are rejected without checking the password.
//!
//! Only failures count. An open login may still fail: if the open logins could use up the budget,
//! the next one waits for them instead of being rejected.
//!
//! Invariants: failures and open logins together never exceed a budget; one network cannot use up
//! the budget of all others; an address that logged in recently is never rejected because of
//! others; the table has a maximum size.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;

/// Budget of an address: number of failures, and seconds until one is forgotten.
const ADDRESS: Rate = Rate::new(5, 30);
/// Budget of its network.
const NETWORK: Rate = Rate::new(40, 4);
/// Budget of the server, far above that of a single network.
const EVERYBODY: Rate = Rate::new(120, 1);
/// How long an address is remembered after a login.
const KNOWN: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of addresses and networks in the table.
const ENTRIES_MAX: usize = 8192;

#[derive(Clone, Copy, Debug)]
struct Rate {
    at_once: u32,
    forgotten_after: Duration,
}

impl Rate {
    const fn new(at_once: u32, seconds: u64) -> Self {
        Self {
            at_once,
            forgotten_after: Duration::from_secs(seconds),
        }
    }
}

/// Failures that are not forgotten yet, stored as the time when all of them will be.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    empty_at: Instant,
    /// Number of open logins.
    open: u32,
}

impl Bucket {
    fn new(now: Instant) -> Self {
        Self {
            empty_at: now,
            open: 0,
        }
    }

    /// Whether there is budget for another login.
    fn turn(&self, rate: Rate, now: Instant) -> Turn {
        let missing = |others: u32| {
            let room = rate.forgotten_after * rate.at_once.saturating_sub(others + 1);
            self.empty_at.saturating_duration_since(now + room)
        };
        let wait = missing(0);
        if !wait.is_zero() {
            Turn::Later(wait)
        } else if self.open >= rate.at_once || !missing(self.open).is_zero() {
            Turn::Undecided
        } else {
            Turn::Now
        }
    }

    fn end(&mut self, rate: Rate, now: Instant, how: Ended) {
        self.open = self.open.saturating_sub(1);
        if how == Ended::Failed {
            self.empty_at = self.empty_at.max(now) + rate.forgotten_after;
        }
    }

    fn is_needed(&self, now: Instant) -> bool {
        self.open > 0 || self.empty_at > now
    }
}

/// Whether a login is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Turn {
    /// Admitted; the login is open until its [`end`](Throttle::end).
    Now,
    /// Try again when an open login has ended.
    Undecided,
    /// Rejected until this time has passed.
    Later(Duration),
}

/// Result of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The password was correct.
    Succeeded,
    /// The password was wrong.
    Failed,
    /// The password was not checked.
    Unchecked,
}

/// What a budget applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Address(IpAddr),
    Network(IpAddr),
}

/// The budgets of all clients.
#[derive(Debug)]
pub(crate) struct Throttle {
    buckets: BTreeMap<Scope, Bucket>,
    known: BTreeMap<IpAddr, Instant>,
    everybody: Bucket,
}

impl Throttle {
    /// Starts without any failures.
    #[must_use]
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            buckets: BTreeMap::new(),
            known: BTreeMap::new(),
            everybody: Bucket::new(now),
        }
    }

    /// Checks whether a login is admitted, and counts it as open.
    pub(crate) fn begin(&mut self, from: IpAddr, now: Instant) -> Turn {
        self.forget(now);
        let (address, network) = scopes(from);
        let turn = |scope, rate| {
            let bucket = self.buckets.get(&scope);
            bucket.map_or(Turn::Now, |bucket| bucket.turn(rate, now))
        };
        let mut latest = turn(address, ADDRESS);
        if !self.is_known(from, now) {
            latest = latest.max(turn(network, NETWORK));
            latest = latest.max(self.everybody.turn(EVERYBODY, now));
        }
        if latest == Turn::Now {
            for scope in [address, network] {
                let bucket = self.buckets.entry(scope);
                bucket.or_insert_with(|| Bucket::new(now)).open += 1;
            }
            self.everybody.open += 1;
        }
        latest
    }

    /// Ends an open login. A successful one resets the failures of its address.
    pub(crate) fn end(&mut self, from: IpAddr, now: Instant, how: Ended) {
        let (address, network) = scopes(from);
        for (scope, rate) in [(address, ADDRESS), (network, NETWORK)] {
            if let Some(bucket) = self.buckets.get_mut(&scope) {
                bucket.end(rate, now, how);
            }
        }
        self.everybody.end(EVERYBODY, now, how);
        if how != Ended::Succeeded {
            return;
        }
        if let Some(bucket) = self.buckets.get_mut(&address) {
            bucket.empty_at = now;
        }
        if self.known.len() < ENTRIES_MAX {
            self.known.insert(subnet(from, 32, 64), now + KNOWN);
        }
    }

    fn is_known(&self, from: IpAddr, now: Instant) -> bool {
        let until = self.known.get(&subnet(from, 32, 64));
        until.is_some_and(|until| *until > now)
    }

    /// Makes room: removes expired entries, then the half with the fewest failures.
    fn forget(&mut self, now: Instant) {
        if self.buckets.len() + 2 <= ENTRIES_MAX {
            return;
        }
        self.known.retain(|_, until| *until > now);
        self.buckets.retain(|_, bucket| bucket.is_needed(now));
        if self.buckets.len() + 2 <= ENTRIES_MAX {
            return;
        }
        let mut moments: Vec<Instant> = self.buckets.values().map(|it| it.empty_at).collect();
        let middle = moments.len() / 2;
        let (_, middle, _) = moments.select_nth_unstable(middle);
        let middle = *middle;
        let mut room = ENTRIES_MAX / 2;
        self.buckets.retain(|_, bucket| {
            // Most entries may have the same number of failures.
            let stays = bucket.empty_at >= middle && room > 0;
            room -= usize::from(stays);
            // The number of open logins is limited by that of connections.
            stays || bucket.open > 0
        });
    }
}

/// The address and its network. For IPv6, the address is the /64 prefix, which a single machine may
/// own.
fn scopes(from: IpAddr) -> (Scope, Scope) {
    (
        Scope::Address(subnet(from, 32, 64)),
        Scope::Network(subnet(from, 24, 48)),
    )
}

/// The address of a client for counting; the same for all addresses that one machine can choose
/// from.
#[must_use]
pub(crate) fn client(from: IpAddr) -> IpAddr {
    subnet(from, 32, 64)
}

fn subnet(from: IpAddr, bits4: u8, bits6: u8) -> IpAddr {
    let from = from.to_canonical();
    let bits = if from.is_ipv4() { bits4 } else { bits6 };
    IpNet::new(from, bits).map_or(from, |subnet| subnet.network())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::wait::now;
    use crate::test_support::ip;

    const FROM: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    /// A login that ends immediately; returns whether it was admitted.
    fn login(throttle: &mut Throttle, from: IpAddr, now: Instant, how: Ended) -> Turn {
        let turn = throttle.begin(from, now);
        if turn == Turn::Now {
            throttle.end(from, now, how);
        }
        turn
    }

    fn tries(throttle: &mut Throttle, from: IpAddr, now: Instant) -> usize {
        (0..1000)
            .take_while(|_| login(throttle, from, now, Ended::Failed) == Turn::Now)
            .count()
    }

    #[test]
    fn open_logins_are_no_failures() {
        let start = now();
        let mut throttle = Throttle::new(start);
        let begin = |throttle: &mut Throttle| throttle.begin(FROM, start);
        let turns: Vec<Turn> = (0..8).map(|_| begin(&mut throttle)).collect();
        assert_eq!(turns[..5], [Turn::Now; 5]);
        assert_eq!(turns[5..], [Turn::Undecided; 3]);
        // As each login ends, the next is admitted; none is rejected.
        for _ in 0..3 {
            throttle.end(FROM, start, Ended::Succeeded);
            assert_eq!(begin(&mut throttle), Turn::Now);
            assert_eq!(begin(&mut throttle), Turn::Undecided);
        }
        // Concurrent failures count the same as sequential ones.
        for _ in 0..5 {
            assert!(matches!(begin(&mut throttle), Turn::Undecided));
            throttle.end(FROM, start, Ended::Failed);
        }
        assert_eq!(begin(&mut throttle), Turn::Later(ADDRESS.forgotten_after));
    }

    #[test]
    fn unchecked_logins_are_no_failures() {
        let start = now();
        let mut throttle = Throttle::new(start);
        for _ in 0..1000 {
            let turn = login(&mut throttle, FROM, start, Ended::Unchecked);
            assert_eq!(turn, Turn::Now);
        }
    }

    #[test]
    fn failures_of_address_slow_it_down() {
        let start = now();
        let mut throttle = Throttle::new(start);
        assert_eq!(tries(&mut throttle, FROM, start), 5);
        let wait = ADDRESS.forgotten_after;
        assert_eq!(throttle.begin(FROM, start), Turn::Later(wait));
        assert_eq!(tries(&mut throttle, FROM, start + wait), 1);
        let later = start + Duration::from_secs(3600);
        assert_eq!(tries(&mut throttle, FROM, later), 5);
        // The same address in another notation.
        assert_eq!(tries(&mut throttle, ip("::ffff:192.0.2.1"), later), 0);
    }

    #[test]
    fn network_does_not_lock_out_another() {
        let start = now();
        let mut throttle = Throttle::new(start);
        for last in 0..=255u8 {
            tries(&mut throttle, IpAddr::from([192, 0, 2, last]), start);
            let v6 = format!("2001:db8:1:{last:x}::1");
            tries(&mut throttle, ip(&v6), start);
        }
        assert_eq!(tries(&mut throttle, ip("192.0.2.77"), start), 0);
        assert_eq!(tries(&mut throttle, ip("2001:db8:1:ffff::1"), start), 0);
        assert_eq!(tries(&mut throttle, ip("198.51.100.1"), start), 5);
    }

    #[test]
    fn known_client_is_not_locked_out() {
        let start = now();
        let mut throttle = Throttle::new(start);
        let root = ip("192.0.2.9");
        login(&mut throttle, root, start, Ended::Succeeded);
        for third in 0..=255u8 {
            for last in 0..10u8 {
                tries(&mut throttle, IpAddr::from([198, 51, third, last]), start);
                tries(&mut throttle, IpAddr::from([192, 0, 2, 10 + last]), start);
            }
        }
        assert_eq!(tries(&mut throttle, ip("203.0.113.1"), start), 0);
        assert_eq!(tries(&mut throttle, root, start), 5);
    }

    #[test]
    fn login_resets_earlier_failures() {
        let start = now();
        let mut throttle = Throttle::new(start);
        for _ in 0..100 {
            for _ in 0..4 {
                let turn = login(&mut throttle, FROM, start, Ended::Failed);
                assert_eq!(turn, Turn::Now);
            }
            login(&mut throttle, FROM, start, Ended::Succeeded);
            // Failures of the network are not reset.
            throttle.buckets.clear();
            throttle.everybody.empty_at = start;
        }
    }

    #[test]
    fn table_has_size_limit() {
        let start = now();
        let mut throttle = Throttle::new(start);
        for number in 0..20_000u32 {
            let from = IpAddr::from(number.wrapping_mul(2_654_435_761).to_be_bytes());
            throttle.everybody.empty_at = start;
            login(&mut throttle, from, start, Ended::Failed);
            assert!(throttle.buckets.len() <= ENTRIES_MAX);
        }
    }
}
