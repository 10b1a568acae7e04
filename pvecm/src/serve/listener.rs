//! The connection handler, with limits on number and duration.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corosync_os::locks::Unpoisoned as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use openssl::ssl::{Ssl, SslAcceptor};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_openssl::SslStream;

use super::throttle::client;
use super::tls::Tls;
use super::{Server, page, request};

/// Pause after the kernel ran out of resources for connections.
const EXHAUSTED: Duration = Duration::from_millis(100);
/// Buffer size of a connection: enough for a header and the start of the body.
const BUFFER: usize = 64 * 1024;

/// Number of connections by client.
type Counts = Arc<Mutex<BTreeMap<IpAddr, usize>>>;

/// A counted connection.
struct Counted {
    counts: Counts,
    client: IpAddr,
}

impl Counted {
    /// Counts a connection, unless the limit is reached.
    fn new(counts: &Counts, from: IpAddr, server: &Server) -> Option<Self> {
        let client = client(from);
        let mut table = counts.lock().unpoisoned();
        let all: usize = table.values().sum();
        let of_one = table.get(&client).copied().unwrap_or(0);
        if all >= server.limits.connections || of_one >= server.limits.connections_of_one {
            return None;
        }
        table.insert(client, of_one + 1);
        drop(table);
        Some(Self {
            counts: Arc::clone(counts),
            client,
        })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut table = self.counts.lock().unpoisoned();
        if let Some(count) = table.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                table.remove(&self.client);
            }
        }
    }
}

/// Serves until `end` completes, then lets running requests finish.
///
/// # Errors
/// If the socket is unusable.
pub async fn serve(
    server: Arc<Server>,
    listener: TcpListener,
    end: impl Future<Output = ()>,
) -> io::Result<()> {
    let counts = Counts::default();
    let (ending, ended) = watch::channel(false);
    let mut end = pin!(end);
    loop {
        let (stream, peer) = tokio::select! {
            () = &mut end => break,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) if is_of_one_connection(&error) => continue,
                Err(error) => {
                    tracing::warn!("no connection can be accepted: {error}");
                    sleep(EXHAUSTED).await;
                    continue;
                }
            },
        };
        let from = peer.ip().to_canonical();
        let Some(counted) = Counted::new(&counts, from, &server) else {
            tracing::warn!("{from}: too many connections, one was rejected");
            continue;
        };
        let server = Arc::clone(&server);
        let ended = ended.clone();
        tokio::spawn(async move {
            connection(&server, stream, SocketAddr::new(from, peer.port()), ended).await;
            drop(counted);
        });
    }
    drop(listener);
    drop(ended);
    // Fails if no connection is open.
    ending.send_replace(true);
    if timeout(server.limits.shutdown_grace, ending.closed())
        .await
        .is_err()
    {
        tracing::warn!("some requests were not answered in time");
    }
    Ok(())
}

async fn connection(
    server: &Arc<Server>,
    stream: TcpStream,
    peer: SocketAddr,
    mut ended: watch::Receiver<bool>,
) {
    let limits = &server.limits;
    let accepted = timeout(limits.handshake, async {
        let mut first = [0];
        stream.peek(&mut first).await.ok()?;
        // No record of TLS begins with a letter.
        if first[0].is_ascii_uppercase() {
            note(peer, redirect(stream).await);
            return None;
        }
        tls_handshake(server, stream, peer).await
    })
    .await;
    let Ok(Some((stream, acceptor))) = accepted else {
        return;
    };
    let service = service_fn(|request| {
        let (server, acceptor) = (Arc::clone(server), Arc::clone(&acceptor));
        async move {
            if page::is_start(request.uri()) {
                let present = acceptor_of(&server, Tls::checked_acceptor).await;
                if !Arc::ptr_eq(&acceptor, &present) {
                    return Ok::<_, Infallible>(page::again());
                }
            }
            Ok(request::respond(&server, peer.ip(), request).await)
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header)
        .max_headers(limits.header_lines)
        .max_header_size(limits.header_size)
        .max_buf_size(BUFFER)
        .serve_connection(TokioIo::new(stream), service);
    let mut served = pin!(served);
    tokio::select! {
        result = served.as_mut() => return note(peer, result),
        () = sleep(limits.connection) => {}
        _ = ended.wait_for(|ended| *ended) => {}
    }
    served.as_mut().graceful_shutdown();
    if let Ok(result) = timeout(limits.shutdown_grace, served).await {
        note(peer, result);
    }
}

/// Sends a client of plain HTTP to the page.
async fn redirect(stream: TcpStream) -> hyper::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(page::to_https(request.headers())))
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).max_buf_size(BUFFER);
    builder
        .serve_connection(TokioIo::new(stream), service)
        .await
}

/// The TLS handshake.
async fn tls_handshake(
    server: &Arc<Server>,
    stream: TcpStream,
    peer: SocketAddr,
) -> Option<(SslStream<TcpStream>, Arc<SslAcceptor>)> {
    // Otherwise, small responses in several packets would wait for each other's ACK.
    stream.set_nodelay(true).ok()?;
    let acceptor = acceptor_of(server, Tls::acceptor).await;
    let ssl = Ssl::new(acceptor.context()).ok()?;
    let mut stream = SslStream::new(ssl, stream).ok()?;
    match Pin::new(&mut stream).accept().await {
        Ok(()) => Some((stream, acceptor)),
        Err(error) => {
            tracing::debug!("{peer}: no TLS: {error}");
            None
        }
    }
}

/// The acceptor with the node's present certificate.
async fn acceptor_of(server: &Arc<Server>, find: fn(&Tls) -> Arc<SslAcceptor>) -> Arc<SslAcceptor> {
    let holder = Arc::clone(server);
    let found = tokio::task::spawn_blocking(move || find(&holder.tls)).await;
    found.unwrap_or_else(|_| server.tls.last_acceptor())
}

fn note(peer: SocketAddr, result: hyper::Result<()>) {
    if let Err(error) = result {
        tracing::debug!("{peer}: {error}");
    }
}

/// Whether an error only affects a single connection.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}
