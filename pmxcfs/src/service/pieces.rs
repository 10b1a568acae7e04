//! Turns answers into messages: a single one, or pieces that the client fetches one by one.
//!
//! # Layout
//!
//! Since pve-cluster 9.1.7, clients set bit 30 in the ID of each request. The response has the ID without that bit, and
//! 16 more bytes of header: flags u32 (2: more pieces follow, 4: the last one), reserved (4), number of the piece u32,
//! reserved (4). Each piece but the last fills the connection's buffer. The request `0x40010000` fetches the next one,
//! and has its number as the body (u32). An error is a last piece with the number 0 and no data.
//!
//! Invariants: all pieces come from one answer, of at most [`KEPT_MAX`] bytes. A connection keeps that answer only until
//! its next request.

use std::collections::BTreeMap;

use bytes::Bytes;
use corosync_client::qb::wire::{REQUEST_HEADER_LEN, RESPONSE_HEADER_LEN};
use nix::errno::Errno;

use super::answer::Caller;

/// The bit in a request's ID with which a client accepts pieces.
const IN_PIECES: i32 = 1 << 30;
/// The request for the next piece, without that bit.
const NEXT_PIECE: i32 = 1 << 16;
/// Flag of a piece that others follow.
const MORE: u32 = 2;
/// Flag of the last or only piece.
const LAST: u32 = 4;
/// What a piece adds to the usual header.
const PIECE_HEADER_LEN: usize = 16;
/// Most bytes that are kept for a client of root, and for all other clients together. The longest answer about 20,000
/// guests has 4 MB.
const KEPT_MAX: usize = 256 << 20;

/// A client with an open connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient<K> {
    pub(crate) connection: K,
    pub(crate) caller: Caller,
    /// Length of the longest message that it can receive, header included.
    pub(crate) message_max: usize,
}

/// One message to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) id: i32,
    /// Follows the usual header; empty for a client that does not accept pieces.
    pub(crate) header: Vec<u8>,
    pub(crate) data: Result<Bytes, Errno>,
}

/// The answers that clients have not fetched completely, by connection.
#[derive(Debug)]
pub(crate) struct Pieces<K>(BTreeMap<K, Kept>);

/// An answer, and how far its client has come.
#[derive(Debug)]
struct Kept {
    answer: Bytes,
    /// Where the next piece begins.
    offset: usize,
    /// The number of the next piece.
    number: u32,
    is_read_only: bool,
}

impl<K: Copy + Ord> Pieces<K> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// The reply to a request; `message` includes the header. `answer` gets the ID of the operation, and the length to
    /// which it may shorten its text.
    pub(crate) fn reply(
        &mut self,
        to: Recipient<K>,
        id: i32,
        message: &[u8],
        answer: impl FnOnce(i32, usize) -> Result<Bytes, Errno>,
    ) -> Reply {
        let kept = self.0.remove(&to.connection);
        if id & IN_PIECES == 0 {
            let limit = to.message_max.saturating_sub(RESPONSE_HEADER_LEN);
            let data = answer(id, limit).and_then(|data| within(limit, id, data));
            let header = Vec::new();
            return Reply { id, header, data };
        }
        let id = id & !IN_PIECES;
        let kept = if id == NEXT_PIECE {
            let body = message.get(REQUEST_HEADER_LEN..);
            kept.filter(|kept| body == Some(&kept.number.to_le_bytes()[..]))
                .ok_or(Errno::EINVAL)
        } else {
            answer(id, usize::MAX).and_then(|answer| self.admit(to, id, answer))
        };
        match kept {
            Ok(kept) => self.next_piece(to, id, kept),
            Err(error) => piece(id, LAST, 0, Err(error)),
        }
    }

    /// Drops what is kept for a connection that has ended.
    pub(crate) fn forget(&mut self, connection: K) {
        self.0.remove(&connection);
    }

    /// Checks that there is room to keep a new answer. No other user's client can take that of root.
    fn admit(&self, to: Recipient<K>, id: i32, answer: Bytes) -> Result<Kept, Errno> {
        let answer = within(KEPT_MAX, id, answer)?;
        let is_read_only = to.caller.is_read_only;
        if is_read_only && answer.len() > piece_len(to.message_max) {
            let of_readers = self.0.values().filter(|kept| kept.is_read_only);
            let kept: usize = of_readers.map(|kept| kept.answer.len()).sum();
            if kept + answer.len() > KEPT_MAX {
                return Err(Errno::ENOMEM);
            }
        }
        Ok(Kept {
            answer,
            offset: 0,
            number: 0,
            is_read_only,
        })
    }

    fn next_piece(&mut self, to: Recipient<K>, id: i32, mut kept: Kept) -> Reply {
        let end = (kept.offset + piece_len(to.message_max)).min(kept.answer.len());
        let (number, data) = (kept.number, kept.answer.slice(kept.offset..end));
        if end == kept.answer.len() {
            return piece(id, LAST, number, Ok(data));
        }
        (kept.offset, kept.number) = (end, number + 1);
        self.0.insert(to.connection, kept);
        piece(id, MORE, number, Ok(data))
    }
}

/// Bytes of data in a full piece.
fn piece_len(message_max: usize) -> usize {
    message_max.saturating_sub(RESPONSE_HEADER_LEN + PIECE_HEADER_LEN)
}

fn piece(id: i32, flags: u32, number: u32, data: Result<Bytes, Errno>) -> Reply {
    let header = [flags, 0, number, 0].map(u32::to_le_bytes).concat();
    Reply { id, header, data }
}

fn within(limit: usize, id: i32, data: Bytes) -> Result<Bytes, Errno> {
    let size = data.len();
    if size > limit {
        tracing::warn!(id, size, limit, "an answer is too long for a local client");
        return Err(Errno::EMSGSIZE);
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leaves 10 bytes for the data of a piece, and 26 for that of a single message.
    const MESSAGE_MAX: usize = 50;
    const TEXT: &[u8] = b"0123456789abcdefghijABCDEFG";

    fn client(connection: u8, is_read_only: bool) -> Recipient<u8> {
        let pid = 1;
        Recipient {
            connection,
            caller: Caller { pid, is_read_only },
            message_max: MESSAGE_MAX,
        }
    }

    fn ask(pieces: &mut Pieces<u8>, to: Recipient<u8>, id: i32, text: impl Into<Bytes>) -> Reply {
        pieces.reply(to, id, &[0; REQUEST_HEADER_LEN], |_, _| Ok(text.into()))
    }

    fn fetch(pieces: &mut Pieces<u8>, to: Recipient<u8>, body: &[u8]) -> Reply {
        let message = [&[0; REQUEST_HEADER_LEN], body].concat();
        pieces.reply(to, 0x4001_0000, &message, |_, _| panic!("a new answer"))
    }

    fn expected(id: i32, flags: u8, number: u8, data: Result<&'static str, Errno>) -> Reply {
        Reply {
            id,
            header: vec![flags, 0, 0, 0, 0, 0, 0, 0, number, 0, 0, 0, 0, 0, 0, 0],
            data: data.map(Bytes::from),
        }
    }

    fn invalid() -> Reply {
        expected(0x1_0000, 4, 0, Err(Errno::EINVAL))
    }

    #[test]
    fn each_connection_gets_its_own_pieces() {
        let (pieces, a, b) = (&mut Pieces::new(), client(1, false), client(2, true));
        let first = ask(pieces, a, 0x4000_0006, TEXT);
        assert_eq!(first, expected(6, 2, 0, Ok("0123456789")));
        let first = ask(pieces, b, 0x4000_0003, &TEXT[7..]);
        assert_eq!(first, expected(3, 2, 0, Ok("789abcdefg")));
        for (to, number, flags, data) in [
            (a, 1, 2, "abcdefghij"),
            (b, 1, 4, "hijABCDEFG"),
            (a, 2, 4, "ABCDEFG"),
        ] {
            let next = fetch(pieces, to, &[number, 0, 0, 0]);
            assert_eq!(next, expected(0x1_0000, flags, number, Ok(data)));
        }
        assert!(pieces.0.is_empty());
        assert_eq!(fetch(pieces, a, &[3, 0, 0, 0]), invalid());
    }

    #[test]
    fn short_answers_and_errors_are_one_piece() {
        let (pieces, to) = (&mut Pieces::new(), client(1, false));
        for text in ["", "0123456789"] {
            let only = ask(pieces, to, 0x4000_0006, text);
            assert_eq!(only, expected(6, 4, 0, Ok(text)));
        }
        let failed = pieces.reply(to, 0x4000_0006, &[], |_, _| Err(Errno::ENOENT));
        assert_eq!(failed, expected(6, 4, 0, Err(Errno::ENOENT)));
        assert!(pieces.0.is_empty());
    }

    #[test]
    fn anything_but_next_piece_drops_rest() {
        let to = client(1, false);
        type Interruption<'a> = &'a dyn Fn(&mut Pieces<u8>);
        let interruptions: [Interruption<'_>; 7] = [
            &|it| assert_eq!(fetch(it, to, &[0, 0, 0, 0]), invalid()),
            &|it| assert_eq!(fetch(it, to, &[2, 0, 0, 0]), invalid()),
            &|it| assert_eq!(fetch(it, to, &[1, 0, 0]), invalid()),
            &|it| assert_eq!(fetch(it, to, &[1, 0, 0, 0, 0]), invalid()),
            &|it| drop(ask(it, to, 0x4000_0001, "")),
            &|it| drop(ask(it, to, 1, "")),
            &|it| it.forget(to.connection),
        ];
        for interrupt in interruptions {
            let pieces = &mut Pieces::new();
            ask(pieces, to, 0x4000_0006, TEXT);
            interrupt(pieces);
            assert!(pieces.0.is_empty());
            assert_eq!(fetch(pieces, to, &[1, 0, 0, 0]), invalid());
        }
    }

    #[test]
    fn older_clients_get_what_fits_one_message() {
        let (pieces, to) = (&mut Pieces::new(), client(1, false));
        let whole = ask(pieces, to, 6, &TEXT[1..]);
        assert_eq!((whole.id, whole.header.len()), (6, 0));
        assert_eq!(whole.data.unwrap(), TEXT[1..]);
        assert_eq!(ask(pieces, to, 6, TEXT).data, Err(Errno::EMSGSIZE));
    }

    #[test]
    fn kept_answers_are_limited() {
        let pieces = &mut Pieces::new();
        // Never written, so it takes no memory.
        let long = Bytes::from(vec![0; KEPT_MAX + 1]);
        let error = |pieces: &mut Pieces<u8>, to, len| {
            ask(pieces, to, 0x4000_000a, long.slice(..len)).data.err()
        };
        let root = client(0, false);
        assert_eq!(error(pieces, root, KEPT_MAX + 1), Some(Errno::EMSGSIZE));
        assert_eq!(error(pieces, root, KEPT_MAX), None);
        for connection in [1, 2, 2] {
            assert_eq!(error(pieces, client(connection, true), KEPT_MAX / 2), None);
        }
        assert_eq!(error(pieces, client(3, true), 11), Some(Errno::ENOMEM));
        assert_eq!(error(pieces, client(3, true), 10), None);
        assert_eq!(error(pieces, client(4, false), KEPT_MAX), None);
        pieces.forget(1);
        assert_eq!(error(pieces, client(3, true), 11), None);
    }
}
