//! Whether the messaging daemon has just stood still, as it does with a host that is suspended.
//!
//! Corosync then finds the other nodes gone, and may get a QDevice's vote before it has reported a loss of quorum. That
//! looks like the failure of the others, although they may have worked without it. Only its statistics show the difference.
//! corosync-lite reports the loss.

use std::time::Duration;

use corosync_client::client::Error;
use corosync_client::client::cmap::Map;
use pmxcfs_client::{clock, corosync::RESPONSE_TIMEOUT};

/// After a pause, the daemon has formed its next ring within so many token timeouts. It needs 2.2 by default.
const TOKENS_TO_NEXT_RING: u32 = 5;

/// Whether the daemon has paused for a `token` timeout, so recently that this can be why its ring has broken. That
/// has happened after the Unix time `since`, which is long ago if this process has stood still too.
pub(super) fn has_stood_still(token: Duration, since: u64) -> Result<bool, Error> {
    let mut map = Map::statistics(RESPONSE_TIMEOUT)?;
    let now = Duration::from_secs(clock::unix_seconds());
    let slack = token * TOKENS_TO_NEXT_RING;
    let recent = Duration::from_secs(since).min(now).saturating_sub(slack)..=now + slack;
    // The newest comes first.
    for index in 0.. {
        let key = |name| format!("stats.schedmiss.{index}.{name}");
        let ended = map.number(&key("timestamp"))?.map(Duration::from_millis);
        if ended.is_none_or(|it| !recent.contains(&it)) {
            break;
        }
        let delay = map.get(&key("delay"))?;
        let millis = delay.and_then(|it| it.bytes.try_into().ok().map(f32::from_le_bytes));
        if millis.is_some_and(|it| it / 1000.0 >= token.as_secs_f32()) {
            return Ok(true);
        }
    }
    Ok(false)
}
