//! Work that blocks runs on a bounded number of threads.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Server;
use super::answer::ApiError;
use crate::host::memory;

/// The error if a request has waited too long for its turn.
pub(crate) fn busy() -> ApiError {
    ApiError::new(503, "this node is busy: try again in a moment")
}

/// Runs `work` on another thread once one of the `turns` is free. A disconnected client
/// does not free its slot before the work is done.
pub(crate) async fn on_thread<T: Send + 'static>(
    server: &Arc<Server>,
    turns: &Arc<Semaphore>,
    work: impl FnOnce(&Server) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let turn = Arc::clone(turns).acquire_owned();
    let turn = timeout(server.limits.turn, turn).await;
    let turn = turn.map_err(|_| busy())?.map_err(|_| busy())?;
    let shared = Arc::clone(server);
    let done = tokio::task::spawn_blocking(move || {
        let done = work(&shared);
        drop(turn);
        memory::give_back();
        done
    });
    done.await.unwrap_or_else(|_| {
        tracing::error!("a call has panicked");
        Err(ApiError::new(
            500,
            "internal error, see the log of this node",
        ))
    })
}
