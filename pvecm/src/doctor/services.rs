//! Queries the API services of other nodes for their time and certificate.
//!
//! It only requests the first page, and trusts nothing that it receives.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, SystemTime};

use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode};

use super::facts::Seen;
use crate::host::keys::cert::fingerprint_of;
use crate::host::network::API_PORT;
use crate::host::{parallel, unix_time};

/// Time limit for each step.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of bytes to read; the header is far shorter.
const ANSWER_MAX: usize = 16 << 10;

/// Queries all of these nodes at once.
pub(super) fn query(nodes: BTreeMap<String, IpAddr>) -> BTreeMap<String, Result<Seen, String>> {
    let nodes = Vec::from_iter(nodes);
    let seen = parallel::map(&nodes, |(_, at)| query_one(SocketAddr::new(*at, API_PORT)));
    let or_failed = |seen: Option<_>| seen.unwrap_or_else(|| Err("not looked at".to_owned()));
    let names = nodes.into_iter().map(|(node, _)| node);
    names.zip(seen.into_iter().map(or_failed)).collect()
}

fn query_one(at: SocketAddr) -> Result<Seen, String> {
    let stream = TcpStream::connect_timeout(&at, TIMEOUT);
    let stream = stream.map_err(|error| format!("no service at {at} ({error})"))?;
    let failed = |error: &dyn std::fmt::Display| format!("the service at {at}: {error}");
    for set in [TcpStream::set_read_timeout, TcpStream::set_write_timeout] {
        set(&stream, Some(TIMEOUT)).map_err(|error| failed(&error))?;
    }
    let connector = SslConnector::builder(SslMethod::tls_client());
    let mut connector = connector.map_err(|error| failed(&error))?;
    // The time is useful even if the certificate is invalid.
    connector.set_verify(SslVerifyMode::NONE);
    let connector = connector.build().configure();
    let connector = connector.map_err(|error| failed(&error))?;
    let connector = connector
        .use_server_name_indication(false)
        .verify_hostname(false);
    let connected = connector.connect(&at.ip().to_string(), stream);
    let mut stream = connected.map_err(|error| failed(&error))?;
    let shown = stream.ssl().peer_certificate();
    let shown = shown.ok_or_else(|| failed(&"it shows no certificate"))?;
    let fingerprint = fingerprint_of(&shown).map_err(|error| failed(&error))?;
    let request = format!("GET / HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n");
    let sent = unix_time();
    stream
        .write_all(request.as_bytes())
        .map_err(|error| failed(&error))?;
    let mut answer = Vec::new();
    let mut part = [0; 1024];
    while answer.len() < ANSWER_MAX && !answer.windows(4).any(|four| four == b"\r\n\r\n") {
        match stream.read(&mut part) {
            Ok(0) | Err(_) => break,
            Ok(length) => answer.extend_from_slice(part.get(..length).unwrap_or_default()),
        }
    }
    let told = date_of(&answer);
    let between = (sent.as_secs_f64() + unix_time().as_secs_f64()) / 2.0;
    // The header has whole seconds, so on average it is half a second old.
    let ahead = told.map(|told| told.as_secs_f64() + 0.5 - between);
    Ok(Seen {
        ahead,
        fingerprint: fingerprint.to_string(),
    })
}

/// The time in the header of a response.
fn date_of(answer: &[u8]) -> Option<Duration> {
    let text = String::from_utf8_lossy(answer);
    let head = text.split("\r\n\r\n").next()?;
    let date = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("date").then(|| value.trim())
    })?;
    let date = httpdate::parse_http_date(date).ok()?;
    date.duration_since(SystemTime::UNIX_EPOCH).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertResult as _;

    #[test]
    fn date_is_read_from_header() {
        let answer = b"HTTP/1.1 200 OK\r\nserver: x\r\ndate: Sun, 06 Nov 1994 08:49:37 GMT\r\n\r\n";
        assert_eq!(date_of(answer), Some(Duration::from_secs(784_111_777)));
        let body = b"HTTP/1.1 200 OK\r\n\r\ndate: Sun, 06 Nov 1994 08:49:37 GMT\r\n\r\n";
        assert_eq!(date_of(body), None);
    }

    #[test]
    fn look_skips_nodes_without_service() {
        // Nothing listens on this loopback address.
        let nodes = BTreeMap::from([("n2".to_owned(), "127.7.7.7".parse().unwrap())]);
        let seen = query(nodes).remove("n2").unwrap();
        seen.assert_fails("no service at 127.7.7.7:8006");
    }
}
