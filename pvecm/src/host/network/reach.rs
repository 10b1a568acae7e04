//! Checks whether other nodes are reachable from this node's future addresses.
//!
//! The ring uses UDP and does not respond to non-members, so the check uses TCP. A connection that
//! is accepted or refused proves that packets travel in both directions.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use super::API_PORT;

/// Time limit for a response; the kernel reports a missing neighbor after three seconds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check for an interruption.
const INTERVAL: Duration = Duration::from_millis(100);

/// Result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The node responded.
    Answered,
    /// No response: a firewall may drop the packets, or the node is offline.
    Silent,
    /// The address is unreachable.
    Unreachable(String),
}

/// Checks all pairs at once, from the first address to the second.
#[must_use]
pub(crate) fn all(pairs: &[(IpAddr, IpAddr)], interrupted: &dyn Fn() -> bool) -> Vec<Reach> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return vec![Reach::Silent; pairs.len()];
    };
    runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for (position, (from, to)) in pairs.iter().copied().enumerate() {
            tasks.spawn(async move {
                let answer = tokio::time::timeout(TIMEOUT, one(from, to)).await;
                (position, answer.unwrap_or(Reach::Silent))
            });
        }
        let mut found = vec![Reach::Silent; pairs.len()];
        while !tasks.is_empty() && !interrupted() {
            if let Ok(Some(Ok((position, reach)))) =
                tokio::time::timeout(INTERVAL, tasks.join_next()).await
                && let Some(place) = found.get_mut(position)
            {
                *place = reach;
            }
        }
        found
    })
}

async fn connect(from: IpAddr, to: IpAddr) -> io::Result<TcpStream> {
    let socket = match to {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(SocketAddr::new(from, 0))?;
    socket.connect(SocketAddr::new(to, API_PORT)).await
}

async fn one(from: IpAddr, to: IpAddr) -> Reach {
    match connect(from, to).await {
        Ok(_) => Reach::Answered,
        Err(error) => match error.kind() {
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Reach::Answered,
            ErrorKind::TimedOut => Reach::Silent,
            _ => Reach::Unreachable(error.to_string()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_refused_means_reachable() {
        let here: IpAddr = "127.0.0.1".parse().unwrap();
        let foreign: IpAddr = "192.0.2.1".parse().unwrap();
        let found = all(&[(here, here), (foreign, here)], &|| false);
        assert_eq!(found[0], Reach::Answered);
        assert!(matches!(found[1], Reach::Unreachable(_)), "{found:?}");
    }
}
