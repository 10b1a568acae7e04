//! The server certificate, reloaded when its file changes.
//!
//! Invariant: a loaded certificate stays in use until a new one is valid; an incomplete or missing
//! file does not stop the service.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use corosync_os::locks::Unpoisoned as _;
use openssl::pkey::PKey;
use openssl::ssl::{SslAcceptor, SslMethod, SslOptions, SslVersion};
use openssl::x509::X509;
use zeroize::Zeroizing;

use crate::error::{CommandError, CommandResult};
use crate::host::wait::{now, until};
use crate::host::{Host, files};

/// Minimum interval between checks of the files.
const LOOK: Duration = Duration::from_secs(1);
/// How long to wait for the check of another connection, which hangs if the mount does.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Paths of a certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pair {
    certificate: PathBuf,
    key: PathBuf,
}

/// File attributes that show whether a file was replaced.
type Mark = Vec<Option<(u64, i64, i64, u64)>>;

/// The TLS acceptor in use.
pub(crate) struct Tls {
    host: Host,
    acceptor: Mutex<Arc<SslAcceptor>>,
    /// Locked while the files are checked.
    seen: Mutex<Seen>,
}

/// The last check of the files.
struct Seen {
    mark: Mark,
    at: Instant,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls")
            .field("host", &self.host)
            .finish_non_exhaustive()
    }
}

impl Tls {
    /// Loads the node's certificate.
    ///
    /// # Errors
    /// If there is no usable certificate.
    pub(crate) fn open(host: &Host) -> CommandResult<Self> {
        let mark = mark(host);
        let acceptor = load(host)?;
        Ok(Self {
            host: host.clone(),
            acceptor: Mutex::new(Arc::new(acceptor)),
            seen: Mutex::new(Seen { mark, at: now() }),
        })
    }

    /// The acceptor for a new connection. Checks the files, unless another connection is doing so:
    /// if the mount hangs, only that one waits.
    pub(crate) fn acceptor(&self) -> Arc<SslAcceptor> {
        if let Some(mut seen) = self.try_check()
            && now().saturating_duration_since(seen.at) >= LOOK
        {
            self.renew(&mut seen);
        }
        self.last_acceptor()
    }

    /// The acceptor for the files as they are at this moment.
    pub(super) fn checked_acceptor(&self) -> Arc<SslAcceptor> {
        if let Some(mut seen) = until(CHECK_TIMEOUT, || self.try_check()) {
            self.renew(&mut seen);
        }
        self.last_acceptor()
    }

    fn try_check(&self) -> Option<MutexGuard<'_, Seen>> {
        match self.seen.try_lock() {
            Ok(seen) => Some(seen),
            Err(TryLockError::Poisoned(seen)) => Some(seen.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// The acceptor of the last check.
    pub(crate) fn last_acceptor(&self) -> Arc<SslAcceptor> {
        Arc::clone(&self.in_use())
    }

    fn in_use(&self) -> MutexGuard<'_, Arc<SslAcceptor>> {
        self.acceptor.lock().unpoisoned()
    }

    fn renew(&self, seen: &mut Seen) {
        seen.at = now();
        let mark = mark(&self.host);
        if mark == seen.mark {
            return;
        }
        match load(&self.host) {
            Ok(acceptor) => {
                tracing::info!("the certificate has changed");
                *self.in_use() = Arc::new(acceptor);
                seen.mark = mark;
            }
            Err(failure) => tracing::warn!("the old certificate stays in use: {failure}"),
        }
    }
}

/// The administrator's certificate takes precedence over the one of the cluster CA.
fn pairs(host: &Host) -> [Pair; 2] {
    let node = host.name.as_str();
    ["pveproxy-ssl", "pve-ssl"].map(|name| Pair {
        certificate: host.paths.node(node, format!("{name}.pem")),
        key: host.paths.node(node, format!("{name}.key")),
    })
}

fn mark(host: &Host) -> Mark {
    let pairs = pairs(host);
    let paths = pairs.iter().flat_map(|pair| [&pair.certificate, &pair.key]);
    let mark = |path: &PathBuf| {
        let found = fs::metadata(path).ok()?;
        Some((found.ino(), found.mtime(), found.mtime_nsec(), found.size()))
    };
    paths.map(mark).collect()
}

fn load(host: &Host) -> CommandResult<SslAcceptor> {
    let [own, made] = pairs(host);
    if own.certificate.exists() {
        match acceptor(&own) {
            Ok(acceptor) => return Ok(acceptor),
            Err(failure) => tracing::warn!("{failure}; the cluster's certificate is used instead"),
        }
    }
    acceptor(&made)
}

fn acceptor(pair: &Pair) -> CommandResult<SslAcceptor> {
    let certificate = need(&pair.certificate)?;
    let key = need(&pair.key)?;
    let build = || {
        let mut builder = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server())?;
        builder.set_min_proto_version(Some(SslVersion::TLS1_2))?;
        builder.set_options(SslOptions::NO_RENEGOTIATION | SslOptions::NO_COMPRESSION);
        let mut chain = X509::stack_from_pem(&certificate)?.into_iter();
        if let Some(first) = chain.next() {
            builder.set_certificate(&first)?;
        }
        for next in chain {
            builder.add_extra_chain_cert(next)?;
        }
        let key = PKey::private_key_from_pem(&key)?;
        builder.set_private_key(&key)?;
        builder.check_private_key()?;
        Ok(builder.build())
    };
    build().map_err(|error: openssl::error::ErrorStack| {
        CommandError::failed(format!(
            "cannot use '{}' and its key: {error}",
            pair.certificate.display()
        ))
    })
}

fn need(path: &Path) -> CommandResult<Zeroizing<Vec<u8>>> {
    let content = files::read(path)?;
    content.map(Zeroizing::new).ok_or_else(|| {
        CommandError::refused(format!(
            "'{}' not found: run 'pvecm updatecerts'",
            path.display()
        ))
    })
}
