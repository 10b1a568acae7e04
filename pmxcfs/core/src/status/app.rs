//! The status group as an [`App`] of the state machine: every member is in sync after each
//! synchronization; there are no updates and no verifications. A claim is the digest of its member's log.

use bytes::{Bytes, BytesMut};
use sha2::{Digest as _, Sha256};

use super::{BUNDLE_SUBTYPE, Outgoing, Status};
use crate::{
    dfsm::{App, Delivery, Evaluation, NormalMessage, Opening, Violation},
    memdb::Digest,
    wire::{MemberId, bundle},
};

/// No bundle is longer than the longest value, unless it has only that.
const BUNDLE_MAX: usize = 32 << 10;

impl App for Status {
    const PROTOCOL: u32 = 0;

    fn membership(&mut self, members: &[MemberId], _lowest: bool) {
        self.confchg(members);
    }

    fn state(&mut self, _now: u64) -> Bytes {
        self.build_state()
    }

    fn claim(&mut self, _now: u64) -> Option<Bytes> {
        self.claimed = self.build_state();
        Some(Bytes::copy_from_slice(&Sha256::digest(&self.claimed)))
    }

    fn state_among(
        &mut self,
        _: u64,
        openings: &[(MemberId, Opening)],
        _: usize,
    ) -> Result<Option<Bytes>, Violation> {
        self.takes_bundles = self.state_digests(openings).is_some();
        Ok(Some(std::mem::take(&mut self.claimed)))
    }

    fn state_digests(&self, openings: &[(MemberId, Opening)]) -> Option<Vec<Digest>> {
        let digest = |(_, opening): &(_, Opening)| match opening {
            Opening::Claim(claim) => claim.first_chunk().copied(),
            Opening::State(_) => None,
        };
        openings.iter().map(digest).collect()
    }

    fn evaluate(
        &mut self,
        _now: u64,
        states: &[(MemberId, Bytes)],
        own: usize,
    ) -> Result<Evaluation, Violation> {
        let blobs: Vec<Bytes> = states.iter().map(|(_, blob)| blob.clone()).collect();
        let mut messages = Self::evaluate(self, &blobs, own);
        // Bundles follow once they have the address too.
        messages.retain(|_| !self.takes_bundles);
        Ok(Evaluation {
            synced: vec![true; states.len()],
            updates: None,
            updater: None,
            messages: messages.into_iter().map(into_parts).collect(),
        })
    }

    fn deliver(&mut self, now: u64, message: NormalMessage, is_own: bool) -> Delivery {
        let (from, subtype) = (message.from, message.subtype);
        if !is_own
            && let Err(discard) = Self::deliver(self, seconds(now), from, subtype, message.payload)
        {
            tracing::debug!(%from, subtype, "ignored a status message: {discard}");
        }
        Delivery {
            result: Ok(0),
            ok: true,
        }
    }

    fn synced(&mut self, now: u64) -> Vec<(u16, Bytes)> {
        let address = self.announce(seconds(now));
        if std::mem::take(&mut self.takes_bundles) {
            return bundled(self.own_keys().into_iter().chain(address));
        }
        address.into_iter().map(into_parts).collect()
    }
}

fn bundled(keys: impl Iterator<Item = Outgoing>) -> Vec<(u16, Bytes)> {
    let mut bundles: Vec<BytesMut> = Vec::new();
    for Outgoing { payload, .. } in keys {
        let mut open = bundles
            .pop_if(|it| it.len() + payload.len() <= BUNDLE_MAX)
            .unwrap_or_default();
        bundle::put(&mut open, &payload);
        bundles.push(open);
    }
    bundles
        .into_iter()
        .map(|it| (BUNDLE_SUBTYPE, it.freeze()))
        .collect()
}

fn into_parts(message: Outgoing) -> (u16, Bytes) {
    (message.subtype, message.payload)
}

/// Truncates a time to the 32 bits of the wire format.
fn seconds(now: u64) -> u32 {
    u32::try_from(now).unwrap_or(u32::MAX)
}
