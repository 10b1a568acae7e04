//! A test server, and a client that sends requests byte for byte.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use openssl::asn1::Asn1Time;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::ssl::{SslConnector, SslMethod, SslStream, SslVerifyMode};
use openssl::x509::X509;
use serde_json::Value;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use pvecm::change::addnode::{Addnode, History};
use pvecm::cluster::value::{Fingerprint, NodeName};
use pvecm::error::{CommandError, CommandResult};
use pvecm::host::keys::cert::fingerprint_of;
use pvecm::host::remote::info::Admitted;
use pvecm::host::task::{self, Upid, Work};
use pvecm::host::wait::until;
use pvecm::host::{Host, Paths};
use pvecm::serve::{Actions, Limits, Passwords, Server, serve};

pub(crate) const PASSWORD: &str = "a pass&word=\u{e4}%+";
const CONF: &str = "totem {\n  cluster_name: lab\n  config_version: 1\n  interface {\n    linknumber: \
                    0\n  }\n  secauth: on\n  version: 2\n}\nnodelist {\n  node {\n    name: n1\n    \
                    nodeid: 1\n    quorum_votes: 1\n    ring0_addr: 10.77.0.1\n  }\n}\n";
const MEMBERS: &str = r#"{"nodename":"n1","version":3,"cluster":{"name":"lab","version":1,"nodes":2,"quorate":1},"nodelist":{"n1":{"id":1,"online":1,"ip":"10.77.0.1"},"n2":{"id":2,"online":0}}}"#;
const GUESTS: &str = r#"{"version":1,"ids":{"100":{"node":"n1","type":"qemu","version":1}}}"#;

/// Far longer than anything should take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn limits() -> Limits {
    Limits {
        connections: 24,
        connections_of_one: 12,
        failed_login: Duration::from_millis(100),
        ..Limits::default()
    }
}

/// Short time limits; not shorter, as a busy machine is slow as well.
pub(crate) fn hasty() -> Limits {
    let short = Duration::from_secs(2);
    Limits {
        handshake: short,
        header: short,
        body: short,
        ..limits()
    }
}

struct OnePassword;

impl Passwords for OnePassword {
    fn check(&self, user: &str, password: &str, _: IpAddr) -> Result<(), String> {
        // Real password checks are slow.
        let is_over = until(Duration::from_millis(50), || None::<()>).is_none();
        if is_over && user == "root" && password == PASSWORD {
            Ok(())
        } else {
            Err("wrong".to_owned())
        }
    }
}

struct Recorded {
    host: Host,
    /// Signals that node `slow` is being added; the response waits for `release_slow`.
    begun: Mutex<Sender<()>>,
    go_on: Mutex<Receiver<()>>,
}

impl Actions for Recorded {
    fn admit(&self, joiner: &Addnode, _: History) -> CommandResult<Admitted> {
        match joiner.node.as_str() {
            "refused" => return Err(CommandError::refused("can't add existing node 'refused'")),
            "panics" => panic!("on purpose"),
            "slow" => {
                self.begun.lock().unwrap().send(()).unwrap();
                let go_on = self.go_on.lock().unwrap();
                go_on.recv_timeout(TIMEOUT).unwrap();
            }
            _ => {}
        }
        Ok(Admitted {
            authkey: (0..=255).collect(),
            conf: format!("{joiner:?}").into_bytes(),
            warnings: vec!["odd".to_owned()],
        })
    }

    fn remove(&self, node: &NodeName) -> CommandResult {
        match node.as_str() {
            "n2" | "n3" => Ok(()),
            _ => Err(CommandError::refused(format!(
                "Node/IP: {node} is not a known host of the cluster."
            ))),
        }
    }

    fn start(&self, work: Work) -> CommandResult<Upid> {
        task::start(&self.host, Path::new("/bin/echo"), work)
    }

    fn report(&self, args: &[&str]) -> CommandResult<Value> {
        Ok(args.join(" ").into())
    }
}

/// A running server.
pub(crate) struct Api {
    pub host: Host,
    pub address: SocketAddr,
    _directory: tempfile::TempDir,
    end: Mutex<Option<oneshot::Sender<()>>>,
    slow_begun: Mutex<Receiver<()>>,
    slow_goes_on: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Api {
    pub(crate) fn start() -> Self {
        Self::start_with(limits())
    }

    /// A server, and the headers with the credentials of root.
    pub(crate) fn logged_in() -> (Self, String) {
        let api = Self::start();
        let login = api.login();
        (api, login)
    }

    /// Adds a node to the cluster configuration.
    pub(crate) fn enter(&self, name: &str) {
        let entry = format!(
            "  node {{\n    name: {name}\n    nodeid: 3\n    ring0_addr: 10.77.0.3\n  }}\n}}\n"
        );
        let nodes = CONF.strip_suffix("}\n").unwrap();
        fs::write(self.host.paths.cluster_conf(), format!("{nodes}{entry}")).unwrap();
    }

    pub(crate) fn start_with(limits: Limits) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let host = Host {
            paths: Paths::below(directory.path()),
            name: "n1".parse().unwrap(),
        };
        set_up(&host);
        let (begun, slow_begun) = channel();
        let (slow_goes_on, go_on) = channel();
        let actions = Box::new(Recorded {
            host: host.clone(),
            begun: Mutex::new(begun),
            go_on: Mutex::new(go_on),
        });
        let server = Server::new(&host, limits, Box::new(OnePassword), actions).unwrap();
        let (end, ended) = oneshot::channel::<()>();
        let (tell, told) = channel();
        let thread = std::thread::spawn(move || {
            runtime().block_on(async move {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                tell.send(listener.local_addr().unwrap()).unwrap();
                let end = async {
                    ended.await.ok();
                };
                serve(Arc::new(server), listener, end).await.unwrap();
            });
        });
        Self {
            host,
            address: told.recv().unwrap(),
            _directory: directory,
            end: Mutex::new(Some(end)),
            slow_begun: Mutex::new(slow_begun),
            slow_goes_on,
            thread: Some(thread),
        }
    }

    /// Waits until node `slow` is being added.
    pub(crate) fn await_slow(&self) {
        let begun = self.slow_begun.lock().unwrap();
        begun.recv_timeout(TIMEOUT).unwrap();
    }

    /// Lets the addition of node `slow` finish.
    pub(crate) fn release_slow(&self) {
        self.slow_goes_on.send(()).unwrap();
    }

    /// Requests the shutdown of the server.
    pub(crate) fn ask_to_end(&self) {
        let end = self.end.lock().unwrap().take();
        end.unwrap().send(()).unwrap();
    }

    pub(crate) fn await_end(&mut self) {
        self.thread.take().unwrap().join().unwrap();
    }

    pub(crate) fn connect(&self) -> SslStream<TcpStream> {
        self.connect_from("127.0.0.1").unwrap()
    }

    /// Connects from one of this machine's loopback addresses.
    pub(crate) fn connect_from(&self, from: &str) -> Result<SslStream<TcpStream>, String> {
        let mut builder = SslConnector::builder(SslMethod::tls_client()).unwrap();
        builder.set_verify(SslVerifyMode::NONE);
        let stream = self.tcp_from(from);
        let connected = builder.build().connect("n1", stream);
        connected.map_err(|error| error.to_string())
    }

    pub(crate) fn tcp_from(&self, from: &str) -> TcpStream {
        let stream = runtime().block_on(async {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
            socket.connect(self.address).await.unwrap()
        });
        let stream = stream.into_std().unwrap();
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Connects and sends the start of a request, or one whose response is read later.
    pub(crate) fn begin(&self, request: &str) -> SslStream<TcpStream> {
        let mut stream = self.connect();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    /// Sends bytes, and reads until the server closes the connection.
    pub(crate) fn raw(&self, request: &[u8]) -> Reply {
        let mut stream = self.connect();
        stream.write_all(request).ok();
        Reply::read(&mut stream)
    }

    pub(crate) fn send(&self, method: &str, path: &str, headers: &str, body: &str) -> Reply {
        self.send_from("127.0.0.1", method, path, headers, body)
    }

    pub(crate) fn send_from(
        &self,
        from: &str,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> Reply {
        let length = if body.is_empty() {
            String::new()
        } else {
            format!("Content-Length: {}\r\n", body.len())
        };
        let request = format!(
            "{method} /api2/json{path} HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n{length}{headers}\r\n{body}"
        );
        let mut stream = self.connect_from(from).unwrap();
        // A rejected request is answered before it was read completely.
        stream.write_all(request.as_bytes()).ok();
        Reply::read(&mut stream)
    }

    pub(crate) fn get(&self, path: &str, headers: &str) -> Reply {
        self.send("GET", path, headers, "")
    }

    /// Asks for a ticket of root.
    pub(crate) fn ticket(&self, password: &str) -> Reply {
        self.send("POST", "/access/ticket", "", &login_form(password))
    }

    /// Logs in; returns the headers with the credentials.
    pub(crate) fn login(&self) -> String {
        let data = self.ticket(PASSWORD).data();
        format!(
            "Cookie: PVEAuthCookie={}\r\nCSRFPreventionToken: {}\r\n",
            encode(data["ticket"].as_str().unwrap()),
            data["CSRFPreventionToken"].as_str().unwrap()
        )
    }

    /// Fingerprint of the server's certificate.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let stream = self.connect();
        fingerprint_of(&stream.ssl().peer_certificate().unwrap()).unwrap()
    }
}

impl Drop for Api {
    fn drop(&mut self) {
        if let Ok(mut end) = self.end.lock() {
            end.take();
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
            && !std::thread::panicking()
        {
            panic!("the server has panicked");
        }
    }
}

/// A response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub status: u16,
    pub reason: String,
    pub headers: String,
    pub body: Value,
}

impl Reply {
    /// Checks the status line.
    #[track_caller]
    pub(crate) fn assert_is(&self, status: u16, reason: &str) {
        assert_eq!((self.status, self.reason.as_str()), (status, reason));
    }

    /// The data of a successful call.
    #[track_caller]
    pub(crate) fn data(self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.body["data"].clone()
    }

    /// Reads to the end; status 0 if there was no response.
    pub(crate) fn read(stream: &mut SslStream<TcpStream>) -> Self {
        let mut bytes = Vec::new();
        // The connection may be closed without a TLS shutdown.
        stream.read_to_end(&mut bytes).ok();
        let text = String::from_utf8(bytes).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        let (line, headers) = head.split_once("\r\n").unwrap_or((head, ""));
        let mut words = line.splitn(3, ' ').skip(1);
        Self {
            status: words.next().map_or(0, |status| status.parse().unwrap()),
            reason: words.next().unwrap_or_default().to_owned(),
            headers: headers.to_ascii_lowercase(),
            body: serde_json::from_str(body).unwrap_or(Value::Null),
        }
    }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

pub(crate) fn login_form(password: &str) -> String {
    format!("username=root%40pam&password={}", encode(password))
}

pub(crate) fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

pub(crate) fn new_key() -> PKey<Private> {
    PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap()
}

/// Creates a new certificate and key for the node.
pub(crate) fn write_certificate(host: &Host, name: &str) -> Fingerprint {
    write_certificate_of(host, name, &new_key())
}

fn write_certificate_of(host: &Host, name: &str, key: &PKey<Private>) -> Fingerprint {
    let mut builder = X509::builder().unwrap();
    builder.set_pubkey(key).unwrap();
    let day = |days| Asn1Time::days_from_now(days).unwrap();
    builder.set_not_before(&day(0)).unwrap();
    builder.set_not_after(&day(9)).unwrap();
    builder.sign(key, MessageDigest::sha256()).unwrap();
    let certificate = builder.build();
    let pem = key.private_key_to_pem_pkcs8().unwrap();
    fs::write(host.paths.node("n1", format!("{name}.key")), pem).unwrap();
    let pem = certificate.to_pem().unwrap();
    fs::write(host.paths.node("n1", format!("{name}.pem")), pem).unwrap();
    fingerprint_of(&certificate).unwrap()
}

fn set_up(host: &Host) {
    // Shared by all tests, as generating keys is slow.
    static KEY: LazyLock<PKey<Private>> = LazyLock::new(new_key);
    let pve = |path: &str| host.paths.pve(path);
    fs::create_dir_all(pve("priv/lock")).unwrap();
    fs::create_dir_all(host.paths.node("n1", "")).unwrap();
    std::os::unix::fs::symlink("nodes/n1", pve("local")).unwrap();
    write_certificate_of(host, "pve-ssl", &KEY);
    let private = KEY.private_key_to_pem_pkcs8().unwrap();
    fs::write(pve("priv/authkey.key"), &private).unwrap();
    fs::write(pve("authkey.pub"), KEY.public_key_to_pem().unwrap()).unwrap();
    fs::write(pve("pve-www.key"), &private).unwrap();
    fs::write(pve("corosync.conf"), CONF).unwrap();
    fs::write(pve(".members"), MEMBERS).unwrap();
    fs::write(pve(".vmlist"), GUESTS).unwrap();
}
