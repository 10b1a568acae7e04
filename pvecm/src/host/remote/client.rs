//! HTTPS client for the API of another node, with limits on the size and time of responses.
//!
//! Each call uses its own connection. Invariant: nothing but the request for the first page is sent before the
//! certificate was verified.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::pin::Pin;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::ext::ReasonPhrase;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use openssl::ssl::{SslConnector, SslMethod, SslRef, SslVerifyMode, SslVersion};
use openssl::x509::X509VerifyResult;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use crate::cluster::value::Fingerprint;
use crate::error::CommandError;
use crate::host::keys::cert::fingerprint_of;
use crate::host::terminal::output::waiting;
use crate::host::terminal::secret::Secret;
use crate::host::unix_time;

/// Time limit for the connection, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a response: the member waits for two locks, ten seconds each.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the response to a long task, such as a join behind other joins; the server ends a connection after five minutes.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(280);
/// Maximum size of a response; the largest contains a configuration and a key.
const ANSWER_MAX: usize = 4 << 20;
/// How often a call checks whether it was interrupted.
const INTERVAL: Duration = Duration::from_millis(100);

/// Host and port of the API.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    host: String,
    port: u16,
}

impl Target {
    /// Takes an address, with or without brackets, or a host name.
    #[must_use]
    pub(crate) fn new(host: &str, port: u16) -> Self {
        Self {
            host: bare(host).to_owned(),
            port,
        }
    }

    /// The address or host name.
    #[must_use]
    pub(crate) fn host(&self) -> &str {
        &self.host
    }
}

/// An address without its brackets.
pub(crate) fn bare(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Which certificate to trust.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The one with this fingerprint.
    Pinned(Fingerprint),
    /// One that the system trusts, issued for the given name or address.
    System,
}

/// A header with credentials.
#[derive(Clone, Debug)]
pub(crate) struct Header {
    /// Name of the header.
    pub name: &'static str,
    /// Its value.
    pub value: Secret,
}

/// A response.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    /// HTTP status code.
    pub status: u16,
    /// Reason phrase, which contains the API's message.
    pub reason: String,
    /// The `Date` header.
    pub date: Option<String>,
    /// The body.
    pub body: Value,
}

/// What a server shows to anybody.
#[derive(Debug)]
pub(crate) struct Greeting {
    pub(crate) fingerprint: Fingerprint,
    /// The `Date` header, if there was a response.
    pub(crate) date: Option<String>,
    /// The time here, since 1970, halfway between request and response.
    pub(crate) time: Duration,
}

/// Why there is no response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// No connection.
    #[error("{0}")]
    Unreachable(String),
    /// A certificate that is not trusted.
    #[error("its certificate has the fingerprint {0}")]
    Untrusted(Fingerprint),
    /// No response within this time.
    #[error("no response within {} seconds", .0.as_secs())]
    Late(Duration),
    /// Not a valid response of the API.
    #[error("invalid response: {0}")]
    Broken(String),
    /// Interrupted by the user.
    #[error("interrupted")]
    Interrupted,
}

/// The client.
pub(crate) struct Client<'a> {
    runtime: tokio::runtime::Runtime,
    target: Target,
    interrupted: &'a dyn Fn() -> bool,
    ignores_interrupts: Cell<bool>,
}

impl fmt::Debug for Client<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}

/// An API call.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    /// HTTP method.
    pub method: Method,
    /// Path after `/api2/json`.
    pub path: &'a str,
    /// Headers with credentials.
    pub headers: &'a [Header],
    /// Parameters, sent as a form; without any, there is no body.
    pub form: &'a [(String, String)],
}

impl<'a> Client<'a> {
    /// Creates a client for `target`; its calls end when `interrupted` returns true.
    ///
    /// # Errors
    /// If the system has no resources for it.
    pub(crate) fn new(
        target: Target,
        interrupted: &'a dyn Fn() -> bool,
    ) -> Result<Self, CommandError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| {
            CommandError::failed(format!("cannot prepare connections: {error}"))
        })?;
        Ok(Self {
            runtime,
            target,
            interrupted,
            ignores_interrupts: Cell::new(false),
        })
    }

    /// Runs a call that cannot be interrupted, for a join and its rollback.
    ///
    /// # Errors
    /// As for [`Client::call`].
    pub(crate) fn call_uninterrupted(
        &self,
        trust: Trust,
        call: &Call<'_>,
    ) -> Result<Reply, CallError> {
        self.ignores_interrupts.set(true);
        let reply = self.call_within(LONG_TIMEOUT, trust, call);
        self.ignores_interrupts.set(false);
        reply
    }

    /// Host and port of the API.
    #[must_use]
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Runs a call.
    ///
    /// # Errors
    /// If there is no response. An HTTP error is a response.
    pub(crate) fn call(&self, trust: Trust, call: &Call<'_>) -> Result<Reply, CallError> {
        self.call_within(ANSWER_TIMEOUT, trust, call)
    }

    /// Runs a call whose response may take as long as `timeout`.
    pub(crate) fn call_within(
        &self,
        timeout: Duration,
        trust: Trust,
        call: &Call<'_>,
    ) -> Result<Reply, CallError> {
        let _waiting = waiting(&format!("a response from '{}'", self.target.host));
        let stream = self.connect(trust)?;
        let request = request(&self.target, "/api2/json", call)?;
        let exchange = Box::pin(exchange(stream, request));
        reply(&self.wait(timeout, exchange, || CallError::Late(timeout))?)
    }

    /// Requests the first page, without credentials and from whoever answers. `timeout` limits the connection,
    /// and then the response.
    pub(crate) fn greeting(&self, timeout: Duration) -> Result<Greeting, CallError> {
        let stream = self.connect_unverified(timeout)?;
        let fingerprint = fingerprint(stream.ssl())?;
        let call = Call {
            method: Method::GET,
            path: "/",
            headers: &[],
            form: &[],
        };
        let exchange = Box::pin(exchange(stream, request(&self.target, "", &call)?));
        let sent = unix_time();
        let response = self
            .wait(timeout, exchange, || CallError::Late(timeout))
            .ok();
        Ok(Greeting {
            fingerprint,
            date: response.as_ref().and_then(date),
            time: (sent + unix_time()) / 2,
        })
    }

    /// Verifies the certificate without sending a request.
    ///
    /// # Errors
    /// As for [`Client::call`].
    pub(crate) fn verify_certificate(&self, trust: Trust) -> Result<(), CallError> {
        let _waiting = waiting(&format!("a response from '{}'", self.target.host));
        self.connect(trust).map(drop)
    }

    /// The fingerprint of the server's certificate, which is not verified.
    pub(crate) fn certificate(&self) -> Result<Fingerprint, CallError> {
        let _waiting = waiting(&format!("a response from '{}'", self.target.host));
        fingerprint(self.connect_unverified(CONNECT_TIMEOUT)?.ssl())
    }

    fn connect(&self, trust: Trust) -> Result<SslStream<TcpStream>, CallError> {
        let stream = self.connect_unverified(CONNECT_TIMEOUT)?;
        check(stream.ssl(), trust)?;
        Ok(stream)
    }

    fn connect_unverified(&self, timeout: Duration) -> Result<SslStream<TcpStream>, CallError> {
        let Target { host, port } = &self.target;
        let found = (host.as_str(), *port).to_socket_addrs();
        let found = found.map_err(|error| {
            CallError::Unreachable(format!("its name does not resolve: {error}"))
        })?;
        let addresses: Vec<SocketAddr> = found.collect();
        let connect = connect(&self.target, &addresses);
        self.wait(timeout, Box::pin(connect), || {
            CallError::Unreachable(format!(
                "no connection within {} seconds",
                timeout.as_secs()
            ))
        })
    }

    fn wait<T>(
        &self,
        timeout: Duration,
        mut future: Pin<Box<dyn Future<Output = Result<T, CallError>> + '_>>,
        late: impl FnOnce() -> CallError,
    ) -> Result<T, CallError> {
        self.runtime.block_on(async {
            let mut waited = Duration::ZERO;
            loop {
                if let Ok(done) = tokio::time::timeout(INTERVAL, &mut future).await {
                    return done;
                }
                if !self.ignores_interrupts.get() && (self.interrupted)() {
                    return Err(CallError::Interrupted);
                }
                waited += INTERVAL;
                if waited >= timeout {
                    return Err(late());
                }
            }
        })
    }
}

async fn connect(
    target: &Target,
    addresses: &[SocketAddr],
) -> Result<SslStream<TcpStream>, CallError> {
    let stream = TcpStream::connect(addresses).await;
    let stream = stream.map_err(|error| CallError::Unreachable(error.to_string()))?;
    let broken = |error: &dyn fmt::Display| CallError::Unreachable(format!("TLS: {error}"));
    let ssl = SslConnector::builder(SslMethod::tls_client())
        .and_then(|mut builder| {
            builder.set_min_proto_version(Some(SslVersion::TLS1_2))?;
            let mut configuration = builder.build().configure()?;
            // `check` verifies the certificate before anything is sent.
            configuration.set_verify(SslVerifyMode::NONE);
            let is_address = target.host.parse::<IpAddr>().is_ok();
            configuration.set_use_server_name_indication(!is_address);
            configuration.into_ssl(&target.host)
        })
        .map_err(|error| broken(&error))?;
    let mut stream = SslStream::new(ssl, stream).map_err(|error| broken(&error))?;
    Pin::new(&mut stream)
        .connect()
        .await
        .map_err(|error| broken(&error))?;
    Ok(stream)
}

fn fingerprint(ssl: &SslRef) -> Result<Fingerprint, CallError> {
    let found = ssl
        .peer_certificate()
        .and_then(|certificate| fingerprint_of(&certificate).ok());
    found.ok_or_else(|| CallError::Broken("no certificate".to_owned()))
}

/// Verifies the certificate of the other side.
fn check(ssl: &SslRef, trust: Trust) -> Result<(), CallError> {
    let found = fingerprint(ssl)?;
    let is_right = match trust {
        Trust::Pinned(wanted) => wanted == found,
        Trust::System => ssl.verify_result() == X509VerifyResult::OK,
    };
    if is_right {
        Ok(())
    } else {
        Err(CallError::Untrusted(found))
    }
}

fn request(
    target: &Target,
    root: &str,
    call: &Call<'_>,
) -> Result<Request<Full<Bytes>>, CallError> {
    let host = if target.host.contains(':') {
        format!("[{}]", target.host)
    } else {
        target.host.clone()
    };
    let mut request = Request::builder()
        .method(call.method.clone())
        .uri(format!("{root}{}", call.path))
        .header("Host", format!("{host}:{}", target.port))
        .header("User-Agent", concat!("pvecm/", env!("CARGO_PKG_VERSION")))
        .header("Connection", "close");
    for header in call.headers {
        request = request.header(header.name, header.value.expose());
    }
    let body = form(call.form);
    if !call.form.is_empty() {
        request = request.header("Content-Type", "application/x-www-form-urlencoded");
    }
    let request = request.body(Full::new(Bytes::from(body)));
    request.map_err(|error| CallError::Broken(format!("the request: {error}")))
}

async fn exchange(
    stream: SslStream<TcpStream>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, CallError> {
    let broken = |error: &dyn fmt::Display| CallError::Broken(error.to_string());
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| broken(&error))?;
    let exchange = async {
        let response = sender.send_request(request).await;
        let response = response.map_err(|error| broken(&error))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_MAX).collect().await;
        let body = body.map_err(|error| broken(&error))?.to_bytes();
        Ok(Response::from_parts(head, body))
    };
    // The connection must be polled for the exchange to make progress; only the result of the
    // exchange counts.
    let mut connection = std::pin::pin!(connection);
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        biased;
        done = &mut exchange => return done,
        _ = &mut connection => {}
    }
    exchange.await
}

fn reply(response: &Response<Bytes>) -> Result<Reply, CallError> {
    let (status, words) = (
        response.status(),
        response.extensions().get::<ReasonPhrase>(),
    );
    let words = words.map(|words| String::from_utf8_lossy(words.as_bytes()).into_owned());
    let usual = status.canonical_reason().unwrap_or_default();
    Ok(Reply {
        status: status.as_u16(),
        reason: words.unwrap_or_else(|| usual.to_owned()),
        date: date(response),
        body: content(status.is_success(), response.body())?,
    })
}

fn date(response: &Response<Bytes>) -> Option<String> {
    Some(response.headers().get("date")?.to_str().ok()?.to_owned())
}

/// Error responses may contain anything; successful ones must be JSON.
fn content(is_success: bool, body: &[u8]) -> Result<Value, CallError> {
    match serde_json::from_slice(body) {
        Ok(value) => Ok(value),
        Err(_) if !is_success => Ok(Value::Null),
        Err(error) => Err(CallError::Broken(error.to_string())),
    }
}

/// Encodes parameters as a form.
#[must_use]
pub(crate) fn form(parameters: &[(String, String)]) -> String {
    let pair = |(name, value): &(String, String)| format!("{}={}", escape(name), escape(value));
    let pairs: Vec<String> = parameters.iter().map(pair).collect();
    pairs.join("&")
}

/// All but the characters that RFC 3986 calls unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Percent-encodes all characters that are special in URLs, forms or cookies.
#[must_use]
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
