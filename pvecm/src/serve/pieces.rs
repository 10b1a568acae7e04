//! A response body that is generated in chunks, each after the previous one was sent.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Bytes, Frame};
use tokio::sync::Semaphore;

/// Generates the next chunk, or nothing at the end; may read files.
pub(crate) type NextPiece = Box<dyn FnMut() -> io::Result<Option<Vec<u8>>> + Send>;

type Making = Pin<Box<dyn Future<Output = io::Result<Option<(Bytes, NextPiece)>>> + Send>>;

/// A body that is generated in chunks. Slow clients do not block a thread.
pub(crate) struct Pieces {
    turns: Arc<Semaphore>,
    making: Option<Making>,
}

impl std::fmt::Debug for Pieces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pieces").finish_non_exhaustive()
    }
}

impl Pieces {
    /// A body from `next_piece`; each chunk takes one of the `turns`.
    #[must_use]
    pub(crate) fn new(turns: Arc<Semaphore>, next_piece: NextPiece) -> Self {
        let making = Some(make(Arc::clone(&turns), next_piece));
        Self { turns, making }
    }
}

fn make(turns: Arc<Semaphore>, mut next_piece: NextPiece) -> Making {
    Box::pin(async move {
        let turn = turns.acquire_owned().await.map_err(io::Error::other)?;
        let made = tokio::task::spawn_blocking(move || {
            let piece = next_piece();
            drop(turn);
            piece.map(|piece| piece.map(|piece| (Bytes::from(piece), next_piece)))
        });
        made.await.map_err(io::Error::other)?
    })
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(making) = self.making.as_mut() else {
            return Poll::Ready(None);
        };
        let made = ready!(making.as_mut().poll(context));
        self.making = None;
        Poll::Ready(match made {
            Ok(Some((piece, next_piece))) => {
                self.making = Some(make(Arc::clone(&self.turns), next_piece));
                Some(Ok(Frame::data(piece)))
            }
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        })
    }
}
