//! A fake member that responds over TLS as Proxmox VE does.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::UNIX_EPOCH;

use openssl::ssl::{SslAcceptor, SslMethod, SslStream};

use crate::cluster::value::Fingerprint;
use crate::cluster::version::OWN;
use crate::host::keys::cert::fingerprint_of;
use crate::host::keys::cert::tests::self_signed;
use crate::host::unix_time;

pub(crate) const PASSWORD: &str = "open sesame & more";
pub(crate) const TOKEN: &str = "PVEJoinToken=0011:good";
pub(crate) const TICKET: &str = "PVE:root@pam:6A:: +/=";

/// A received request.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub line: String,
    pub headers: Vec<String>,
    pub body: String,
}

impl Seen {
    pub(crate) fn has_header(&self, wanted: &str) -> bool {
        let mut headers = self.headers.iter();
        headers.any(|header| header.eq_ignore_ascii_case(wanted))
    }
}

/// A response: status line and body.
pub(crate) type Answer = (String, String);
type Script = dyn Fn(&Seen) -> Option<Answer> + Send + Sync;

/// An API server that plays the member to join.
pub(crate) struct FakeMember {
    pub port: u16,
    pub fingerprint: Fingerprint,
    pub seen: Arc<Mutex<Vec<Seen>>>,
}

impl FakeMember {
    /// Starts a healthy member; `script` can override its responses.
    pub(crate) fn start(script: impl Fn(&Seen) -> Option<Answer> + Send + Sync + 'static) -> Self {
        let (certificate, key) = self_signed(unix_time());

        let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
        acceptor.set_certificate(&certificate).unwrap();
        acceptor.set_private_key(&key).unwrap();
        let acceptor = acceptor.build();
        let (listener, port) = listen();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&seen);
        // The thread ends with the test's process.
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if let Ok(stream) = acceptor.accept(stream) {
                    serve(stream, &log, &script);
                }
            }
        });
        Self {
            port,
            fingerprint: fingerprint_of(&certificate).unwrap(),
            seen,
        }
    }

    pub(crate) fn seen(&self) -> Vec<Seen> {
        self.seen.lock().unwrap().clone()
    }
}

/// Listens on a free port.
pub(crate) fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn serve(stream: SslStream<TcpStream>, log: &Mutex<Vec<Seen>>, script: &Script) {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    if reader.read_line(&mut line).unwrap_or(0) == 0 {
        return;
    }
    let lines = reader.by_ref().lines().map(Result::unwrap);
    let headers: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = headers.iter().find_map(|header| {
        let header = header.to_ascii_lowercase();
        Some(header.strip_prefix("content-length: ")?.parse().unwrap())
    });
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).unwrap();
    let seen = Seen {
        line: line.trim_end().replace(" HTTP/1.1", ""),
        headers,
        body: String::from_utf8(body).unwrap(),
    };
    let (status, body) = script(&seen).unwrap_or_else(|| usual(&seen));
    log.lock().unwrap().push(seen);
    let date = httpdate::fmt_http_date(UNIX_EPOCH + unix_time());
    let mut answer = format!("HTTP/1.1 {status}\r\nDate: {date}\r\n");
    answer += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
    let stream = reader.get_mut();
    // The client may have disconnected.
    if stream.write_all(answer.as_bytes()).is_ok() {
        drop(stream.shutdown());
    }
}

pub(crate) fn ok(data: &str) -> Answer {
    ("200 OK".to_owned(), format!("{{\"data\":{data}}}"))
}

pub(crate) fn no(status: &str) -> Answer {
    (status.to_owned(), r#"{"data":null}"#.to_owned())
}

fn usual(seen: &Seen) -> Answer {
    let cookie = "Cookie: PVEAuthCookie=PVE%3Aroot%40pam%3A6A%3A%3A%20%2B%2F%3D";
    let is_token = seen.has_header(&format!("Authorization: {TOKEN}"));
    let is_root = seen.has_header(cookie) || is_token;
    let is_write = !seen.line.starts_with("GET");
    let is_safe = is_token || !is_write || seen.has_header("CSRFPreventionToken: 6A:mac");
    match seen.line.as_str() {
        "POST /api2/json/access/ticket" => {
            let right = "username=root%40pam&password=open%20sesame%20%26%20more";
            if seen.body == right {
                ok(&format!(
                    r#"{{"username":"root@pam","ticket":"{TICKET}","CSRFPreventionToken":"6A:mac"}}"#
                ))
            } else {
                no("401 authentication failure")
            }
        }
        _ if !is_root => no("401 No ticket"),
        _ if !is_safe => no("401 Permission denied - invalid csrf token"),
        "GET /api2/json/version" => ok(&format!(r#"{{"version":"{OWN}","program":"pvecm"}}"#)),
        "GET /api2/json/cluster/config/apiversion" => ok("1"),
        "GET /api2/json/cluster/config/join" => ok(
            r#"{"nodelist":[{"name":"n1","nodeid":"1","quorum_votes":"1","ring0_addr":"10.77.0.1","pve_addr":"10.77.0.1","pve_fp":"x"}],"preferred_node":"n1","totem":{"cluster_name":"lab","version":"2"},"config_digest":"0"}"#,
        ),
        "GET /api2/json/cluster/status" => ok(
            r#"[{"type":"cluster","id":"cluster","name":"lab","version":1,"nodes":1,"quorate":1},{"type":"node","id":"node/n1","name":"n1","nodeid":1,"local":1,"online":1,"ip":"10.77.0.1","level":""}]"#,
        ),
        "GET /api2/json/cluster/config/qdevice" => ok("{}"),
        "POST /api2/json/cluster/config/nodes/n2" => {
            let key: String = (0..=255_u8).map(|byte| format!("\\u{byte:04x}")).collect();
            let conf = super::CONF.replace('\n', "\\n");
            ok(&format!(
                r#"{{"corosync_authkey":"{key}","corosync_conf":"{conf}","warnings":["w"]}}"#
            ))
        }
        "DELETE /api2/json/cluster/config/nodes/n2" => ok("null"),
        other => no(&format!("501 Method '{other}' not implemented")),
    }
}
