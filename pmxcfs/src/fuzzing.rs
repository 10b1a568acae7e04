//! Entry points to private decoders, for the fuzz targets in `tests/fuzz`. Not part of the API.
//!
//! Each takes any bytes, panics if something is wrong, and returns a summary of the outcome. Next to
//! it are valid inputs, made by the encoder.

use std::{fmt::Debug, path::Path, sync::Arc};

use bytes::Bytes;
use corosync_client::qb::wire::RESPONSE_HEADER_LEN;
use pmxcfs_client::watch;
use pmxcfs_core::{
    fuzzing::{MEMBER, STAMP, tree},
    memdb::Tree,
};
use pmxcfs_store::history;

use crate::{
    cluster::StatusService,
    service::{Answers, Caller, Pieces, Recipient},
};

/// A segment of the history.
pub fn history(segment: Bytes) -> impl Debug {
    history::fuzzing::segment(segment)
}

/// Single frames of the history.
pub fn history_seeds() -> Vec<Vec<u8>> {
    history::fuzzing::segment_seeds()
}

/// Messages from the history of another node.
pub fn history_exchange(messages: Vec<Bytes>) -> impl Debug {
    history::fuzzing::exchange(messages.into_iter())
}

/// One such message of each kind.
pub fn history_exchange_seeds() -> Vec<Vec<u8>> {
    history::fuzzing::exchange_seeds()
}

/// A record for a watcher, without its NUL.
///
/// # Panics
/// If what was decoded does not survive being encoded again.
pub fn watch(input: &[u8]) -> impl Debug + use<> {
    watch::record::decode(input).map(|(path, state)| {
        let again = watch::record::encode(path, state);
        assert_eq!(
            watch::record::decode(&again[..again.len() - 1]),
            Some((path, state))
        );
        state
    })
}

/// Valid inputs for [`watch()`].
pub fn watch_seeds() -> Vec<Vec<u8>> {
    let tree = tree();
    let encode = |path: &str| {
        let state = tree
            .find(path.as_bytes())
            .map(|entry| watch::record::State::new(entry));
        let mut record = watch::record::encode(path.as_bytes(), state);
        record.pop();
        record
    };
    ["priv", "user.cfg", "missing"].map(encode).into()
}

/// The service `pve2`. It takes the ID of a request, its message and whether the client may only read. It
/// returns the rest of the reply's header and its data. Messages are short, so that the usual answers come in pieces.
///
/// # Panics
/// If a reply does not fit in a message.
pub fn service() -> impl FnMut(i32, &[u8], bool) -> (Vec<u8>, nix::Result<Bytes>) {
    const BODY_MAX: usize = 1000;
    let status = Arc::new(StatusService::new(STAMP.mtime, MEMBER, "n1", None));
    let tree = Arc::new(tree());
    let mut answers = Answers::new(
        status,
        Box::new(move || Arc::clone(&tree)),
        crate::fs::Access::new(33),
    );
    let mut pieces = Pieces::new();
    move |id, message, is_read_only| {
        let pid = MEMBER.pid;
        let to = Recipient {
            connection: is_read_only,
            caller: Caller { pid, is_read_only },
            message_max: RESPONSE_HEADER_LEN + BODY_MAX,
        };
        let answer = |id, limit| answers.answer(to.caller, id, message, limit);
        let reply = pieces.reply(to, id, message, answer);
        assert!(reply.header.len() + reply.data.as_ref().map_or(0, Bytes::len) <= BODY_MAX);
        (reply.header, reply.data)
    }
}

/// A database or backup, as the commands read it: if it is damaged, as a repair would leave it.
///
/// # Errors
/// If nothing of it can be read.
pub fn backup(path: &Path) -> anyhow::Result<Tree> {
    pmxcfs_admin::readable_tree(path)
}
