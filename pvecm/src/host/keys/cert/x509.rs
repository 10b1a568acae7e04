//! Reading and creating keys and certificates.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use openssl::asn1::{Asn1Integer, Asn1Time};
use openssl::bn::{BigNum, MsbOption};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::{Id, PKey, PKeyRef, Private};
use openssl::rsa::Rsa;
use openssl::x509::extension::{AuthorityKeyIdentifier, SubjectKeyIdentifier};
use openssl::x509::{X509, X509Builder, X509Extension, X509NameRef, X509Ref};

use crate::error::{CommandError, CommandResult};
use crate::host::changes::Changes;
use crate::host::files;

/// The start of 2026; a clock that shows an earlier time is wrong.
const CLOCK_MIN: Duration = Duration::from_secs(1_767_225_600);
/// Seconds of a day.
const DAY: i64 = 86_400;
/// X.509 version 3, as it is encoded.
const VERSION_3: i32 = 2;
/// Length of a random serial number: at most 20 bytes, and positive.
const SERIAL_BITS: i32 = 159;

/// Content of a file that should have a key or certificate.
#[derive(Debug)]
pub(crate) enum Loaded<T> {
    /// The file is missing or empty.
    Missing,
    /// The content is invalid.
    Invalid(CommandError),
    /// A key or certificate.
    Valid(T),
}

impl<T> Loaded<T> {
    /// The key or certificate, if there is one.
    pub(crate) fn usable(self) -> Option<T> {
        match self {
            Self::Valid(it) => Some(it),
            Self::Missing | Self::Invalid(_) => None,
        }
    }

    /// The same, but an invalid file is an error, so that it is not replaced.
    pub(crate) fn or_nothing(self) -> CommandResult<Option<T>> {
        match self {
            Self::Valid(it) => Ok(Some(it)),
            Self::Missing => Ok(None),
            Self::Invalid(failure) => Err(failure),
        }
    }
}

/// The error for an invalid file.
pub(crate) fn unusable(path: &Path, error: impl Display) -> CommandError {
    CommandError::failed(format!(
        "cannot use '{}': {error}; move it away to generate a new one",
        path.display()
    ))
}

/// An error inside the library, such as missing memory or randomness, or a forbidden operation.
pub(crate) fn failed(what: &str, error: &ErrorStack) -> CommandError {
    CommandError::failed(format!("cannot create {what}: {error}"))
}

/// Reads a private key without a passphrase.
pub(crate) fn key(path: &Path) -> CommandResult<Loaded<PKey<Private>>> {
    // No passphrase prompt: the programs that use the key could not ask either.
    read(path, |text| {
        PKey::private_key_from_pem_callback(text, |_| Ok(0))
    })
}

/// Reads the first certificate of a file.
pub(crate) fn certificate(path: &Path) -> CommandResult<Loaded<X509>> {
    read(path, X509::from_pem)
}

/// Reads all certificates of a file; none if it does not exist.
pub(crate) fn bundle(path: &Path) -> CommandResult<Vec<X509>> {
    let found = read(path, X509::stack_from_pem)?.or_nothing()?;
    match found {
        Some(all) if all.is_empty() => Err(unusable(path, "no certificate found")),
        found => Ok(found.unwrap_or_default()),
    }
}

/// Encodes certificates as PEM.
pub(crate) fn bundle_text<'a>(all: impl IntoIterator<Item = &'a X509>) -> CommandResult<Vec<u8>> {
    let mut text = Vec::new();
    for certificate in all {
        let pem = certificate.to_pem();
        text.extend(pem.map_err(|error| failed("the text of a certificate", &error))?);
    }
    Ok(text)
}

fn read<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, ErrorStack>,
) -> CommandResult<Loaded<T>> {
    let text = files::read(path)?.unwrap_or_default();
    if text.is_empty() {
        return Ok(Loaded::Missing);
    }
    Ok(match parse(&text) {
        Ok(it) => Loaded::Valid(it),
        Err(error) => Loaded::Invalid(unusable(path, error)),
    })
}

/// Generates an RSA key.
pub(crate) fn new_key(bits: u32) -> CommandResult<PKey<Private>> {
    let made = Rsa::generate(bits).and_then(PKey::from_rsa);
    made.map_err(|error| failed("a key", &error))
}

/// Generates the keys that the changes of a check need, for callers that are about to take a lock.
pub(crate) fn keys_for(checked: &Changes<'_>) -> CommandResult<Vec<PKey<Private>>> {
    checked.needed_keys().iter().copied().map(new_key).collect()
}

/// A new RSA key, if possible one that was generated in advance.
pub(super) fn take_key(changes: &mut Changes<'_>, bits: u32) -> CommandResult<PKey<Private>> {
    changes.take_key(bits).map_or_else(|| new_key(bits), Ok)
}

/// Encodes a private key as PKCS#8 PEM without a passphrase.
pub(crate) fn key_text(key: &PKeyRef<Private>) -> CommandResult<Vec<u8>> {
    key.private_key_to_pem_pkcs8()
        .map_err(|error| failed("the text of a key", &error))
}

/// Whether a certificate belongs to this key.
pub(crate) fn is_of(certificate: &X509Ref, key: &PKeyRef<Private>) -> bool {
    certificate
        .public_key()
        .is_ok_and(|public| public.public_eq(key))
}

/// Whether the validity of a certificate has started. If not, the clock was ahead when it was
/// issued.
///
/// If the clock shows a time before 2026, for example without a battery, the clock is wrong and not
/// the certificate.
pub(crate) fn has_begun(certificate: &X509Ref, now: Duration) -> bool {
    let has_begun = Asn1Time::from_unix(seconds(now))
        .and_then(|now| now.compare(certificate.not_before()))
        .is_ok_and(|order| order.is_ge());
    has_begun || now < CLOCK_MIN
}

/// Whole days until a certificate expires; negative after that.
pub(crate) fn days_left(certificate: &X509Ref, now: Duration) -> i64 {
    let left = Asn1Time::from_unix(seconds(now))
        .and_then(|now| now.diff(certificate.not_after()))
        .map_or(0, |left| i64::from(left.days) * DAY + i64::from(left.secs));
    left.div_euclid(DAY)
}

/// The text of an entry in a subject or issuer.
pub(crate) fn entry(name: &X509NameRef, of: openssl::nid::Nid) -> Option<String> {
    let data = name.entries_by_nid(of).next()?.data();
    std::str::from_utf8(data.as_slice()).ok().map(str::to_owned)
}

/// A random serial number.
pub(crate) fn random_serial() -> Result<Asn1Integer, ErrorStack> {
    let mut number = BigNum::new()?;
    number.rand(SERIAL_BITS, MsbOption::MAYBE_ZERO, false)?;
    number.to_asn1_integer()
}

/// The differences between CA and node certificates.
pub(crate) struct Wanted<'a> {
    /// Its subject.
    pub subject: &'a X509NameRef,
    /// Its key.
    pub key: &'a PKeyRef<Private>,
    /// Its serial number.
    pub serial: &'a Asn1Integer,
    /// Lifetime in days, starting yesterday, as the clocks of nodes may differ.
    pub days: i64,
    /// The CA certificate and key; none for a self-signed certificate.
    pub issuer: Option<(&'a X509Ref, &'a PKeyRef<Private>)>,
    /// Extensions, such as the key usage.
    pub extensions: Vec<X509Extension>,
    /// Subject alternative names, which need the builder's context.
    pub names: Option<openssl::x509::extension::SubjectAlternativeName>,
}

/// Issues a certificate.
pub(crate) fn sign(wanted: Wanted<'_>, now: Duration) -> Result<X509, ErrorStack> {
    let start = seconds(now) - DAY;
    let mut builder = X509Builder::new()?;
    builder.set_version(VERSION_3)?;
    builder.set_serial_number(wanted.serial)?;
    builder.set_subject_name(wanted.subject)?;
    let issuer = wanted.issuer.map(|(issuer, _)| issuer);
    builder.set_issuer_name(issuer.map_or(wanted.subject, X509Ref::subject_name))?;
    builder.set_not_before(&*Asn1Time::from_unix(start)?)?;
    builder.set_not_after(&*Asn1Time::from_unix(start + wanted.days * DAY)?)?;
    builder.set_pubkey(wanted.key)?;
    let own = SubjectKeyIdentifier::new().build(&builder.x509v3_context(issuer, None))?;
    builder.append_extension(own)?;
    // Added after the subject key identifier, to which a self-signed certificate refers. The CA of
    // an administrator may not have one.
    if issuer.is_none_or(|issuer| issuer.subject_key_id().is_some()) {
        let authority = AuthorityKeyIdentifier::new()
            .keyid(true)
            .build(&builder.x509v3_context(issuer, None))?;
        builder.append_extension(authority)?;
    }
    if let Some(names) = wanted.names {
        let names = names.build(&builder.x509v3_context(issuer, None))?;
        builder.append_extension(names)?;
    }
    for extension in wanted.extensions {
        builder.append_extension(extension)?;
    }
    let signer = wanted.issuer.map_or(wanted.key, |(_, key)| key);
    let digest = match signer.id() {
        // These algorithms include their own digest.
        Id::ED25519 | Id::ED448 => MessageDigest::null(),
        _ => MessageDigest::sha256(),
    };
    builder.sign(signer, digest)?;
    Ok(builder.build())
}

fn seconds(now: Duration) -> i64 {
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}
