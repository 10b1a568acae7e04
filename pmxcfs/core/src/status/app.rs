//! The status group as an [`App`] of the state machine: every member is in sync after each
//! synchronization; there are no updates and no verifications. A claim is the digest of its member's log.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::{Outgoing, Status};
use crate::{
    dfsm::{App, Delivery, Evaluation, Opening, Violation},
    memdb::Digest,
    wire::MemberId,
};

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
        _: &[(MemberId, Opening)],
        _: usize,
    ) -> Result<Bytes, Violation> {
        Ok(std::mem::take(&mut self.claimed))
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
        let messages = Self::evaluate(self, &blobs, own);
        Ok(Evaluation {
            synced: vec![true; states.len()],
            updates: None,
            messages: messages.into_iter().map(into_parts).collect(),
        })
    }

    fn deliver(
        &mut self,
        now: u64,
        from: MemberId,
        own: Option<u64>,
        (subtype, _time, payload): (u16, u32, Bytes),
    ) -> Delivery {
        if own.is_none()
            && let Err(discard) = Self::deliver(self, seconds(now), from, subtype, payload)
        {
            tracing::debug!(%from, subtype, "ignored a status message: {discard}");
        }
        Delivery {
            result: Ok(0),
            ok: true,
        }
    }

    fn synced(&mut self, now: u64) -> Vec<(u16, Bytes)> {
        self.announce(seconds(now))
            .into_iter()
            .map(into_parts)
            .collect()
    }
}

fn into_parts(message: Outgoing) -> (u16, Bytes) {
    (message.subtype, message.payload)
}

/// Truncates a time to the 32 bits of the wire format.
fn seconds(now: u64) -> u32 {
    u32::try_from(now).unwrap_or(u32::MAX)
}
