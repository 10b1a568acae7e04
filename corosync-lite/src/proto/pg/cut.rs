//! Splits frames that are too large for the network, and joins those that are too small.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::wire::pg::{FRAME_HEADER_LEN, Frame, PIECE_HEADER_LEN};

/// Splits a packer's frame into frames of at most `len_max` bytes. The last of them leads to the
/// same following frame as the original.
pub(super) fn cut(frame: &Bytes, len_max: usize) -> Vec<Bytes> {
    if frame.len() <= len_max {
        return vec![frame.clone()];
    }
    let Frame {
        fragmented,
        mut continuation,
        pieces,
    } = Frame::decode(frame).expect("made by a packer");
    let mut rest = VecDeque::from(pieces);
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let (pieces, is_cut) = take(&mut rest, len_max - FRAME_HEADER_LEN);
        let begins_here = pieces.len() > 1 || continuation == 0;
        let number = match is_cut {
            _ if rest.is_empty() => fragmented,
            false => 0,
            true if begins_here => 1,
            true => continuation.checked_add(1).unwrap_or(2),
        };
        let mut out = Vec::with_capacity(len_max);
        let frame = Frame {
            fragmented: number,
            continuation,
            pieces,
        };
        frame.encode(&mut out).expect("shorter than one that was");
        frames.push(Bytes::from(out));
        continuation = number;
    }
    frames
}

/// Joins consecutive frames of a packer, each of which continues the one before it.
pub(super) fn join(frames: &[Bytes]) -> Bytes {
    if let [only] = frames {
        return only.clone();
    }
    let mut pieces: Vec<Vec<u8>> = Vec::new();
    let (mut first, mut fragmented) = (None, 0);
    for frame in frames {
        let frame = Frame::decode(frame).expect("made by a packer");
        first.get_or_insert(frame.continuation);
        let mut rest = frame.pieces.iter();
        if let Some(open) = pieces.last_mut().filter(|_| fragmented != 0) {
            open.extend_from_slice(rest.next().map_or(&[], |piece| piece));
        }
        pieces.extend(rest.map(|piece| piece.to_vec()));
        fragmented = frame.fragmented;
    }
    let frame = Frame {
        fragmented,
        continuation: first.unwrap_or(0),
        pieces: pieces.into_iter().map(Bytes::from).collect(),
    };
    let mut out = Vec::new();
    frame
        .encode(&mut out)
        .expect("no longer than a frame may be");
    Bytes::from(out)
}

/// Takes as many pieces as fit; also returns whether the last one is incomplete.
fn take(rest: &mut VecDeque<Bytes>, mut room: usize) -> (Vec<Bytes>, bool) {
    let mut taken = Vec::new();
    while room > PIECE_HEADER_LEN
        && let Some(mut piece) = rest.pop_front()
    {
        room -= PIECE_HEADER_LEN;
        if piece.len() > room {
            taken.push(piece.split_to(room));
            rest.push_front(piece);
            return (taken, true);
        }
        room -= piece.len();
        taken.push(piece);
    }
    (taken, false)
}
