//! Makes a member look like one of an older release, to itself and to the others.
//!
//! A release shows in the fields that it has added to the claim and the hello, and all members follow the rules of the
//! oldest one. See `wire::lineage` and `wire::note` for these messages.
//!
//! Such a member runs the present code, so its own merge spares other nodes' running guests, which the real release does
//! not. While the cluster has one, the oracle leaves out:
//!
//! | release | not required |
//! |---|---|
//! | 0.1.3 | the rules for running guests and locks, except where C daemons would give that result; that a lost database is noticed, so it counts as a `restore`; that a change which C daemons would drop is applied, if it takes a guest from that member or is a lock of local mode |
//! | 0.1.2, 0.1.1 | also the three checks of each tree that is shown, and that locks and status files are kept where C daemons would drop them |

use bytes::{Buf as _, Bytes};
use pmxcfs::wire::dfsm::STATE_HEADER_LEN;

const CLAIM: [u8; 2] = 0x8001_u16.to_le_bytes();
const NOTE: [u8; 2] = 0x8002_u16.to_le_bytes();
const HELLO: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Release {
    /// The C daemon. It runs other code, whose messages need no cutting.
    C,
    V0_1_1,
    V0_1_2,
    V0_1_3,
    V0_1_4,
    V0_1_5,
}

/// Copies the fields that a release knows.
struct Cutter {
    rest: Bytes,
    kept: Vec<u8>,
}

impl Cutter {
    fn keep(&mut self, len: usize) {
        self.kept.extend(self.rest.split_to(len));
    }

    /// A count, and so many items of this length.
    fn keep_list(&mut self, len: usize) {
        let count = self.rest.clone().get_u32_le() as usize;
        self.keep(4 + count * len);
    }

    fn claim_of_0_1_1(&mut self) {
        // The epoch, and the fields up to the version of `corosync.conf`.
        self.keep(16 + 57);
        // Votes, continuous members and lineage.
        [8, 4, 1].into_iter().for_each(|len| self.keep_list(len));
        // The committed version and the newest time, recent entries, the proven version, and reports.
        self.keep(12);
        self.keep_list(12);
        self.keep(8);
        self.keep_list(12);
    }

    fn claim_of_0_1_2(&mut self) {
        self.claim_of_0_1_1();
        // Whether the member is slow.
        self.keep(1);
    }

    /// The flags that a release knows, and the departure and the index that they announce.
    fn claim_with_flags(&mut self, known: u8) {
        self.claim_of_0_1_2();
        let flags = self.rest.get_u8() & known;
        self.kept.push(flags);
        let (has_departure, has_index) = (flags & 4 != 0, flags & 8 != 0);
        if has_departure {
            self.keep(9);
            self.keep_list(5);
            self.keep_list(12);
        }
        if has_index {
            self.keep(32);
        }
    }

    fn claim_of_0_1_3(&mut self) {
        self.claim_with_flags(0b1_1111);
    }

    fn claim_of_0_1_4(&mut self) {
        self.claim_with_flags(0b111_1111);
        // Running guests, locks, the last release and partners.
        self.keep_list(4);
        self.keep_list(4);
        self.keep(8);
        self.keep_list(4);
    }

    fn claim_of_0_1_5(&mut self) {
        self.claim_of_0_1_4();
        // The ring.
        self.keep_list(4);
    }

    fn hello_of_0_1_1(&mut self) {
        self.keep(2);
    }

    /// That of 0.1.3 is the same.
    fn hello_of_0_1_2(&mut self) {
        self.hello_of_0_1_1();
        self.kept.push(self.rest.get_u8() & 1);
    }
}

impl Release {
    /// A message as a member of this release would have sent it.
    pub(crate) fn cut(self, message: &Bytes) -> Bytes {
        let is_claim = message.starts_with(&CLAIM);
        let is_hello = message.starts_with(&NOTE) && message.get(STATE_HEADER_LEN) == Some(&HELLO);
        let cut = match self {
            Self::V0_1_1 if is_claim => Cutter::claim_of_0_1_1,
            Self::V0_1_2 if is_claim => Cutter::claim_of_0_1_2,
            Self::V0_1_3 if is_claim => Cutter::claim_of_0_1_3,
            Self::V0_1_4 if is_claim => Cutter::claim_of_0_1_4,
            Self::V0_1_5 if is_claim => Cutter::claim_of_0_1_5,
            Self::V0_1_1 if is_hello => Cutter::hello_of_0_1_1,
            Self::V0_1_2 | Self::V0_1_3 if is_hello => Cutter::hello_of_0_1_2,
            _ => return message.clone(),
        };
        let (rest, kept) = (message.clone(), Vec::new());
        let mut cutter = Cutter { rest, kept };
        cutter.keep(STATE_HEADER_LEN);
        cut(&mut cutter);
        cutter.kept.into()
    }
}
