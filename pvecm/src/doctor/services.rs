//! Queries the API services of other nodes for their time and certificate.
//!
//! It only requests the first page, and trusts nothing that it receives.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use super::facts::Seen;
use crate::host::network::API_PORT;
use crate::host::parallel;
use crate::host::remote::client::{Client, Target};

/// Time limit for the connection, and for the response.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Queries all of these nodes at once.
pub(super) fn query(nodes: BTreeMap<String, IpAddr>) -> BTreeMap<String, Result<Seen, String>> {
    let nodes = Vec::from_iter(nodes);
    let seen = parallel::map(&nodes, |(_, at)| query_one(SocketAddr::new(*at, API_PORT)));
    let or_failed = |seen: Option<_>| seen.unwrap_or_else(|| Err("not looked at".to_owned()));
    let names = nodes.into_iter().map(|(node, _)| node);
    names.zip(seen.into_iter().map(or_failed)).collect()
}

fn query_one(at: SocketAddr) -> Result<Seen, String> {
    let target = Target::new(&at.ip().to_string(), at.port());
    let client = Client::new(target, &|| false).map_err(|failure| failure.to_string())?;
    let greeting = client.greeting(TIMEOUT);
    let greeting = greeting.map_err(|error| format!("no service at {at} ({error})"))?;
    let told = greeting.date.as_deref().and_then(since_1970);
    Ok(Seen {
        // The header has whole seconds, so on average it is half a second old.
        ahead: told.map(|told| told.as_secs_f64() + 0.5 - greeting.time.as_secs_f64()),
        fingerprint: greeting.fingerprint.to_string(),
    })
}

fn since_1970(date: &str) -> Option<Duration> {
    let date = httpdate::parse_http_date(date).ok()?;
    date.duration_since(SystemTime::UNIX_EPOCH).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertResult as _;

    #[test]
    fn look_skips_nodes_without_service() {
        // Nothing listens on this loopback address.
        let nodes = BTreeMap::from([("n2".to_owned(), "127.7.7.7".parse().unwrap())]);
        let seen = query(nodes).remove("n2").unwrap();
        seen.assert_fails("no service at 127.7.7.7:8006");
    }
}
