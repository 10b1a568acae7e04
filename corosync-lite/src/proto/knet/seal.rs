//! Encryption and authentication of datagrams while keys change.
//!
//! During a key change there are several suites: all are accepted, one is used for sending. A suite
//! may be [`Suite::Clear`], so encryption can be enabled and disabled in a running ring.
//!
//! Invariant: unless a suite is clear, [`Seal::open`] returns only packets made by a holder of a
//! key.

use rand_chacha::ChaCha12Rng;
use rand_core::SeedableRng as _;

use super::suite::{SealError, Suite, SuiteId};
use crate::wire::knet::{MAX_HEADER_LEN, Packet};

/// Maximum number of suites that are accepted besides the one used for sending.
const OTHERS_MAX: usize = 3;

/// The suites of this node.
#[derive(Debug)]
pub struct Seal {
    /// Loaded before the one used for sending, and still accepted.
    older: Vec<Suite>,
    /// Used for sending.
    current: Suite,
    /// Loaded later, in this order, and accepted.
    newer: Vec<Suite>,
    salts: ChaCha12Rng,
}

impl Seal {
    /// Starts with one suite. `seed` provides the salts and must be unpredictable to others.
    #[must_use]
    pub fn new(suite: Suite, seed: [u8; 32]) -> Self {
        Self {
            older: Vec::new(),
            current: suite,
            newer: Vec::new(),
            salts: ChaCha12Rng::from_seed(seed),
        }
    }

    /// First step of a key change: accepts `suite` too. If it is the one used for sending, those
    /// loaded in the meantime count as older.
    pub(crate) fn load(&mut self, suite: Suite) {
        if suite.id() == self.current.id() {
            self.older.append(&mut self.newer);
            return;
        }
        for others in [&mut self.older, &mut self.newer] {
            others.retain(|other| other.id() != suite.id());
        }
        self.newer.push(suite);
        if self.older.len() + self.newer.len() > OTHERS_MAX {
            let oldest = [&mut self.older, &mut self.newer];
            if let Some(others) = oldest.into_iter().find(|others| !others.is_empty()) {
                others.remove(0);
            }
        }
    }

    /// Second step: sends with this suite and still accepts the others. Does nothing if the suite is
    /// not newer than the one used for sending.
    pub(crate) fn activate(&mut self, id: SuiteId) {
        if let Some(place) = self.newer.iter().position(|suite| suite.id() == id) {
            let newer = self.newer.split_off(place + 1);
            let next = self.newer.pop();
            let before = next.map(|next| std::mem::replace(&mut self.current, next));
            self.older.extend(before);
            self.older.append(&mut self.newer);
            self.newer = newer;
        }
    }

    /// Undoes [`Seal::activate`]: sends with this older suite again.
    pub(super) fn revert(&mut self, id: SuiteId) {
        if let Some(place) = self.older.iter().position(|suite| suite.id() == id) {
            let mut newer = self.older.split_off(place);
            let old = newer.remove(0);
            newer.push(std::mem::replace(&mut self.current, old));
            newer.append(&mut self.newer);
            self.newer = newer;
        }
    }

    /// Suites that were loaded before the one used for sending.
    pub(super) fn older(&self) -> impl Iterator<Item = SuiteId> + '_ {
        self.older.iter().map(Suite::id)
    }

    /// Last step: stops accepting the suites that are older than the one used for sending.
    pub(crate) fn cleanup(&mut self) {
        self.older.clear();
    }

    /// The suite used for sending.
    #[must_use]
    pub(crate) fn current(&self) -> SuiteId {
        self.current.id()
    }

    /// Whether suites are accepted that are older than the one used for sending.
    #[must_use]
    pub(crate) fn has_older(&self) -> bool {
        !self.older.is_empty()
    }

    /// Suites to be used for sending, in the order in which they were loaded.
    pub(crate) fn newer(&self) -> impl DoubleEndedIterator<Item = SuiteId> + '_ {
        self.newer.iter().map(Suite::id)
    }

    /// Whether packets are encrypted or signed when sent.
    #[must_use]
    pub(crate) fn is_keyed(&self) -> bool {
        matches!(self.current, Suite::Keyed(_))
    }

    /// Replaces the contents of `out` with the packet that `write` appends, sealed for sending.
    ///
    /// # Errors
    /// If the cryptographic library fails.
    pub fn seal(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SealError> {
        self.current.seal(&mut self.salts, out, write)
    }

    /// Like [`Seal::seal`], but with a newer suite.
    ///
    /// # Errors
    /// If there is no such suite, or the cryptographic library fails.
    pub(crate) fn seal_newer(
        &mut self,
        id: SuiteId,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SealError> {
        let suite = self.newer.iter().find(|suite| suite.id() == id);
        suite.ok_or(SealError)?.seal(&mut self.salts, out, write)
    }

    /// Replaces the contents of `out` with the packet in `datagram` and returns its suite, or
    /// `None` if no suite authenticates it.
    #[must_use]
    pub fn open(&self, datagram: &[u8], out: &mut Vec<u8>) -> Option<SuiteId> {
        let others = || self.newer.iter().rev().chain(self.older.iter().rev());
        let suites = || std::iter::once(&self.current).chain(others());
        // Suites that differ only in the cipher authenticate each other's datagrams, and a clear one
        // any, so the packet decides.
        let is_only = others().next().is_none();
        let mut keyed = suites().filter(|suite| match suite {
            Suite::Clear => false,
            Suite::Keyed(keyed) => {
                keyed.open(datagram, out).is_some() && (is_only || Packet::decode(out).is_ok())
            }
        });
        if let Some(suite) = keyed.next() {
            return Some(suite.id());
        }
        drop(keyed);
        let clear = suites().find(|suite| matches!(suite, Suite::Clear))?;
        out.clear();
        out.extend_from_slice(datagram);
        (is_only || Packet::decode(out).is_ok()).then(|| clear.id())
    }

    /// Maximum length of a packet that fits in `room` bytes once sealed.
    #[must_use]
    pub(crate) fn packet_room(&self, room: usize) -> usize {
        self.current.packet_room(room)
    }

    /// Payload per fragment, given `room` bytes per datagram.
    ///
    /// Less than would fit: like peers, this counts the largest header.
    #[must_use]
    pub(crate) fn data_room(&self, room: usize) -> usize {
        self.packet_room(room).saturating_sub(MAX_HEADER_LEN)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::suite::{Cipher, Hash, KeyError};
    use super::*;
    use crate::proto::knet::tests::sealed;
    use crate::wire::knet::{Body, Pmtud};
    use crate::wire::vectors::{Checker, capture, text, unhex};

    const CIPHERS: [Cipher; 4] = [Cipher::None, Cipher::Aes128, Cipher::Aes192, Cipher::Aes256];
    const HASHES: [Hash; 6] = [
        Hash::None,
        Hash::Md5,
        Hash::Sha1,
        Hash::Sha256,
        Hash::Sha384,
        Hash::Sha512,
    ];

    /// The keys of the captures.
    const KEY: &str = "authkey256.hex";
    const SHORT_KEY: &str = "authkey128.hex";

    fn suite(cipher: &str, hash: &str, key: &str) -> Suite {
        let cipher = Cipher::from_name(cipher).unwrap();
        let hash = Hash::from_name(hash).unwrap();
        Suite::new(cipher, hash, &unhex(&text(key))).unwrap()
    }

    fn seal(suite: Suite) -> Seal {
        Seal::new(suite, [7; 32])
    }

    /// While there are several suites, only valid packets are opened.
    fn packet() -> Vec<u8> {
        let mut packet = Vec::new();
        let pmtud = Pmtud { link: 0, size: 576 };
        let body = Body::PmtudReply(pmtud);
        Packet { node: 1, body }.encode(&mut packet);
        packet
    }

    fn opened(seal: &Seal, datagram: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        seal.open(datagram, &mut out).map(|_| out)
    }

    #[test]
    fn sealed_captures_open_and_decode() {
        for (name, cipher, hash, key) in [
            ("knet-aes128-md5", "aes128", "md5", KEY),
            ("knet-aes192-sha512", "aes192", "sha512", KEY),
            ("knet-aes256-sha256", "aes256", "sha256", KEY),
            ("knet-aes256-sha256-nss-openssl", "aes256", "sha256", KEY),
            ("knet-none-sha1", "none", "sha1", SHORT_KEY),
        ] {
            let seal = seal(suite(cipher, hash, key));
            let mut checker = Checker::default();
            for datagram in capture(&format!("{name}.pcap.gz")) {
                checker.knet(&opened(&seal, &datagram.payload).unwrap());
            }
            assert!(checker.counts.messages > 10, "{name}: {:?}", checker.counts);
        }
    }

    #[test]
    fn key_change_is_followed() {
        let mut seal = seal(suite("aes256", "sha256", KEY));
        seal.load(suite("aes256", "sha256", SHORT_KEY));
        let mut checker = Checker::default();
        for datagram in capture("knet-rekey.pcap.gz") {
            checker.knet(&opened(&seal, &datagram.payload).unwrap());
        }
        assert_eq!(checker.counts.data, 107);
    }

    #[test]
    fn seal_open_round_trip() {
        let key: Vec<u8> = (0..=255).collect();
        for (cipher, hash) in CIPHERS.iter().flat_map(|c| HASHES.map(|h| (*c, h))) {
            let suite = match Suite::new(cipher, hash, &key) {
                Ok(Suite::Clear) => continue,
                Ok(suite) => suite,
                Err(error) => {
                    assert_eq!((error, hash), (KeyError::CipherWithoutHash, Hash::None));
                    continue;
                }
            };
            let mut seal = seal(suite);
            for len in 0..40 {
                let packet = vec![0x5a; len];
                let mut datagram = sealed(&mut seal, &packet);
                assert_eq!(opened(&seal, &datagram), Some(packet));
                for at in 0..datagram.len() {
                    datagram[at] ^= 1;
                    assert_eq!(opened(&seal, &datagram), None);
                    datagram[at] ^= 1;
                }
                assert_eq!(opened(&seal, &datagram[1..]), None);
            }
        }
    }

    #[test]
    fn payload_size_matches_peers() {
        let ethernet = 1500 - 28;
        assert_eq!(seal(Suite::Clear).data_room(ethernet), 1446);
        let sealed = seal(suite("aes256", "sha256", KEY));
        assert_eq!(sealed.data_room(ethernet), 1397);
        assert_eq!(seal(Suite::Clear).data_room(576 - 28), 522);
        assert_eq!(sealed.data_room(576 - 28), 469);
        assert_eq!(sealed.data_room(0), 0);
    }

    #[test]
    fn sealed_packet_fits_mtu() {
        for (cipher, hash) in [("aes256", "sha256"), ("aes128", "md5"), ("none", "sha512")] {
            let mut seal = seal(suite(cipher, hash, KEY));
            for room in 200..300 {
                let packet = vec![0; seal.packet_room(room)];
                assert!(sealed(&mut seal, &packet).len() <= room);
                let packet = vec![0; packet.len() + 1];
                assert!(sealed(&mut seal, &packet).len() > room);
            }
        }
    }

    #[test]
    fn key_change_works_step_by_step() {
        let old = || suite("aes256", "sha256", KEY);
        let new = || suite("aes256", "sha256", SHORT_KEY);
        let (mut one, mut two) = (seal(old()), seal(old()));
        one.load(new());
        let from_one = sealed(&mut one, &packet());
        assert!(opened(&two, &from_one).is_some());
        two.load(new());
        one.activate(new().id());
        let from_one = sealed(&mut one, &packet());
        assert!(opened(&two, &from_one).is_some());
        let from_two = sealed(&mut two, &packet());
        assert!(opened(&one, &from_two).is_some());
        two.activate(new().id());
        one.cleanup();
        two.cleanup();
        assert!(opened(&one, &from_two).is_none());
        assert!(opened(&two, &from_one).is_some());
    }

    #[test]
    fn encryption_can_be_switched_on() {
        let mut one = seal(Suite::Clear);
        one.load(suite("aes256", "sha256", KEY));
        let clear = sealed(&mut one, &packet());
        assert_eq!(clear, packet());
        one.activate(suite("aes256", "sha256", KEY).id());
        assert!(one.is_keyed());
        assert_eq!(opened(&one, &clear).as_deref(), Some(&packet()[..]));
        let from_one = sealed(&mut one, &packet());
        assert_eq!(opened(&one, &from_one).as_deref(), Some(&packet()[..]));
        one.cleanup();
        assert_eq!(opened(&one, &clear), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_open(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            for (cipher, hash) in [("aes256", "sha256"), ("aes128", "md5"), ("none", "sha512")] {
                let seal = seal(suite(cipher, hash, KEY));
                prop_assert_eq!(opened(&seal, &bytes), None);
            }
        }
    }
}
