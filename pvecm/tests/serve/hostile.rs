//! Tests with hostile requests.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use openssl::ssl::{SslConnector, SslMethod, SslOptions, SslVerifyMode, SslVersion};
use pvecm::host::wait::{now, until};
use pvecm::serve::Limits;

use crate::support::{Api, Reply, TIMEOUT, hasty, limits};

/// Checks that the server still works.
fn assert_alive(api: &Api) {
    let login = api.login();
    assert_eq!(api.get("/cluster/config/apiversion", &login).status, 200);
}

#[test]
fn large_headers_are_rejected() {
    let api = Api::start();
    let large = format!("X: {}\r\n", "a".repeat(40_000));
    assert_eq!(api.get("/cluster/status", &large).status, 431);
    let many = "X: a\r\n".repeat(100);
    assert_eq!(api.get("/cluster/status", &many).status, 431);
    let long = format!("/{}", "a".repeat(70_000));
    let status = api.get(&long, "").status;
    assert!([414, 431].contains(&status), "{status}");
    let endless = api.raw(&b"A".repeat(1_000_000));
    assert!([0, 400, 414, 431].contains(&endless.status), "{endless:?}");
    assert_alive(&api);
}

#[test]
fn large_bodies_are_rejected_unread() {
    let api = Api::start();
    let head =
        "POST /api2/json/access/ticket HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n\r\n";
    assert_eq!(api.raw(head.as_bytes()).status, 413);
    let body = format!("username={}&password=x", "a".repeat(20_000));
    assert_eq!(api.send("POST", "/access/ticket", "", &body).status, 413);
    let login = api.login();
    let head = "PUT /api2/json/cluster/options HTTP/1.1\r\nHost: x\r\n";
    let mut stream = api.begin(&format!("{head}{login}Content-Length: 600000\r\n\r\n"));
    assert_eq!(Reply::read(&mut stream).status, 413);
    // Without a login, the body is not read at all.
    let head =
        "PUT /api2/json/cluster/options HTTP/1.1\r\nHost: x\r\nContent-Length: 999999\r\n\r\n";
    assert_eq!(api.raw(head.as_bytes()).status, 401);
    assert_alive(&api);
}

#[test]
fn slow_clients_are_disconnected() {
    let api = Api::start_with(hasty());
    let timeout = Duration::from_secs(15);
    let start = now();
    // Silent before the TLS handshake, before the header, in the header, and in the body.
    let mut silent = api.tcp_from("127.0.0.1");
    let mut greeted = api.connect();
    let mut in_header = api.begin("GET /api2/json/x HTTP/1.1\r\nHo");
    let head =
        "POST /api2/json/access/ticket HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nuser";
    let mut in_body = api.begin(head);
    assert_eq!(Reply::read(&mut in_body).status, 408);
    assert!([0, 408].contains(&Reply::read(&mut in_header).status));
    assert_eq!(Reply::read(&mut greeted).status, 0);
    assert_eq!(silent.read(&mut [0; 8]).unwrap_or(0), 0);
    assert!(now() - start < timeout, "they held on too long");

    // Sending a byte now and then does not extend the time limit.
    let mut drip = api.connect();
    let start = now();
    let closed = until(timeout, || drip.write_all(b"A").is_err().then_some(()));
    assert!(closed.is_some() && now() - start < timeout);
    assert_alive(&api);
}

#[test]
fn plain_http_and_outdated_tls_get_no_data() {
    let api = Api::start();
    let mut plain = api.tcp_from("127.0.0.1");
    plain
        .write_all(b"GET /api2/json/access/ticket HTTP/1.1\r\nHost: x\r\n\r\n")
        .unwrap();
    let mut got = Vec::new();
    plain.read_to_end(&mut got).unwrap();
    let got = String::from_utf8(got).unwrap();
    assert!(got.starts_with("HTTP/1.1 302"), "{got}");
    assert!(got.contains("location: https://x/\r\n"), "{got}");
    assert!(got.ends_with("\r\n\r\nThis port needs https://\n"), "{got}");

    let old = |version| {
        let mut builder = SslConnector::builder(SslMethod::tls_client()).unwrap();
        builder.set_verify(SslVerifyMode::NONE);
        builder.set_security_level(0);
        builder.clear_options(SslOptions::NO_TLSV1 | SslOptions::NO_TLSV1_1);
        builder.set_min_proto_version(Some(version)).unwrap();
        builder.set_max_proto_version(Some(version)).unwrap();
        let stream = api.tcp_from("127.0.0.1");
        builder.build().connect("n1", stream).is_ok()
    };
    assert!(!old(SslVersion::TLS1));
    assert!(!old(SslVersion::TLS1_1));
    assert!(old(SslVersion::TLS1_2));
    assert!(old(SslVersion::TLS1_3));
    assert_alive(&api);
}

#[test]
fn connections_per_client_are_limited() {
    let api = Api::start();
    let limit = limits().connections_of_one;
    let held: Vec<_> = (0..limit).map(|_| api.tcp_from("127.0.0.1")).collect();
    assert!(api.connect_from("127.0.0.1").is_err());
    // Another client can log in at the same time.
    let reply = api.send_from("127.0.0.9", "GET", "/cluster/status", "", "");
    assert_eq!(reply.status, 401);
    drop(held);
    let back = until(TIMEOUT, || api.connect_from("127.0.0.1").ok());
    assert!(back.is_some());
    assert_alive(&api);
}

#[test]
fn abandoned_call_keeps_its_slot() {
    let api = Api::start_with(Limits {
        // The next client can connect as soon as the previous connection is closed.
        connections: 1,
        calls: 1,
        turn: Duration::from_millis(300),
        ..limits()
    });
    let login = api.login();
    let begin = |line: &str, headers: &str| {
        let mut stream = until(TIMEOUT, || api.connect_from("127.0.0.1").ok()).unwrap();
        let request = format!("{line} HTTP/1.1\r\nHost: x\r\n{headers}{login}\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    let gone = begin("POST /api2/json/cluster/config/nodes/slow", "");
    api.await_slow();
    drop(gone);
    let line = "GET /api2/json/cluster/config/apiversion";
    let ask = || Reply::read(&mut begin(line, "Connection: close\r\n")).status;
    assert_eq!(ask(), 503, "the work goes on, and a place with it");
    api.release_slow();
    assert_eq!(until(TIMEOUT, || (ask() == 200).then_some(())), Some(()));
}

#[test]
fn malformed_requests_get_errors() {
    let (api, login) = Api::logged_in();
    let status = |method: &str, path: &str, headers: &str, body: &str| {
        let reply = api.send(method, path, &format!("{login}{headers}"), body);
        assert!(!reply.body.to_string().contains("root:"), "{reply:?}");
        reply.status
    };
    for path in [
        "/../../etc/passwd",
        "/%2e%2e/%2e%2e/etc/passwd",
        "/cluster/config/nodes/..%2f..%2fetc%2fpasswd",
        "/nodes/n1/tasks/..%2f..%2f..%2fetc%2fpasswd/log",
        "/nodes/n1/tasks/UPID:n1:00000001:00000001:00000001:..%2f..%2fx::root@pam:/log",
        "/nodes/n1/tasks/%00/log",
    ] {
        assert!(status("GET", path, "", "") >= 400, "{path}");
    }
    for (method, path, wanted) in [
        ("GET", "/%ff%fe", 400),
        ("GET", "/cluster/nextid?vmid=%ff", 400),
        ("GET", "/cluster/nextid?vmid=1&vmid=2", 400),
        ("GET", "/cluster/nextid?vmid=-1", 400),
        ("GET", "/cluster/nextid?vmid=99999999999999999999", 400),
        ("GET", "/cluster/config/join?node=..%2f..%2fpriv", 400),
        ("POST", "/cluster/config/nodes/a_b", 400),
        ("POST", "/cluster/config/nodes/..%2fx", 501),
        ("TRACE", "/cluster/status", 501),
        ("OPTIONS", "/cluster/status", 501),
    ] {
        assert_eq!(status(method, path, "", ""), wanted, "{method} {path}");
    }
    assert_eq!(status("GET", "/cluster/status", "", "a=b"), 501);
    let json = "Content-Type: application/json\r\n";
    for (kind, body, wanted) in [
        (json, "[1]", 400),
        (json, &"[".repeat(300_000), 400),
        (json, r#"{"keyboard":{"a":1}}"#, 400),
        (
            "Content-Type: multipart/form-data; boundary=x\r\n",
            "x",
            415,
        ),
        ("", "keyboard=de%0aother%3a%20x", 400),
    ] {
        let found = status("PUT", "/cluster/options", kind, body);
        assert_eq!(found, wanted, "{body:.40}");
    }
    let chunked = "Transfer-Encoding: chunked\r\n";
    assert_eq!(status("POST", "/access/ticket", chunked, ""), 501);
    for path in ["/none", "/etc/passwd", "/api2/jsonx", "/api2/extjs/version"] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        assert_eq!(api.raw(request.as_bytes()).status, 404);
    }
    for request in [
        &b"\0\0\0\0\r\n\r\n"[..],
        b"GET\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
    ] {
        assert!([0, 400, 505].contains(&api.raw(request).status));
    }
    assert_alive(&api);
}

#[test]
fn panicking_call_affects_no_others() {
    let (api, login) = Api::logged_in();
    let reply = api.send("POST", "/cluster/config/nodes/panics", &login, "");
    assert_eq!(reply.status, 500);
    assert_alive(&api);
}

#[test]
fn clients_are_served_within_limits() {
    let (api, login) = Api::logged_in();
    std::thread::scope(|scope| {
        for third in 1..=4 {
            let (api, login) = (&api, &login);
            scope.spawn(move || {
                let from = format!("127.0.{third}.1");
                for _ in 0..20 {
                    let path = "/cluster/config/apiversion";
                    let reply = api.send_from(&from, "GET", path, login, "");
                    assert_eq!(reply.status, 200);
                    let junk = TcpStream::connect(api.address);
                    drop(junk.and_then(|mut stream| stream.write_all(&[22, 3, 1, 255, 255, 0])));
                }
            });
        }
    });
    assert_eq!(api.ticket("x").status, 401);
}
