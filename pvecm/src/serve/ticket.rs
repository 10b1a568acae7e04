//! Tickets and CSRF tokens, compatible with Proxmox VE.
//!
//! A ticket is `PVE:USER:TIME::SIGNATURE`: the user, the time of the login, and a signature with
//! the cluster's key (RSA, PKCS#1 v1.5). Proxmox VE uses its library's default digest, which is
//! SHA-1 in current releases and SHA-256 in newer ones. Both are accepted; new tickets use SHA-1.
//!
//! Invariant: the signature covers the whole ticket, so changing a single byte makes it invalid.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private, Public};
use openssl::sign::{Signer, Verifier};
use percent_encoding::percent_decode_str;
use pmxcfs_core::layout;

use crate::error::{CommandError, CommandResult};
use crate::host::{Paths, files};

/// Lifetime of a ticket.
pub(crate) const LIFETIME: Duration = Duration::from_secs(2 * 3600);
/// Maximum difference between the nodes' clocks.
const GRACE: Duration = Duration::from_secs(300);

/// A public key that verifies tickets.
#[derive(Debug)]
pub(crate) struct PublicKey {
    key: PKey<Public>,
    /// When it was replaced by a newer key.
    replaced: Option<Duration>,
}

/// The cluster's ticket keys.
#[derive(Debug)]
pub struct Keys {
    paths: Paths,
}

/// Why a ticket is not valid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum NotValid {
    /// Not issued by the cluster.
    #[error("not a ticket of this cluster")]
    Unknown,
    /// A clock is wrong, on the node that issued it or on this one.
    #[error(
        "cannot accept ticket of '{user}': it was issued {seconds} s in the future; synchronize the clocks \
         of the nodes ('chronyc tracking' shows the state)"
    )]
    Early { user: String, seconds: u64 },
    /// It has expired, or a clock is wrong.
    #[error(
        "cannot accept ticket of '{user}': it was issued {seconds} s ago and has expired; log in again, or, \
         if it is new, synchronize the clocks of the nodes"
    )]
    Late { user: String, seconds: u64 },
}

/// A valid ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// `NAME@REALM`.
    pub user: String,
    /// When it was issued, since 1970.
    pub made: Duration,
}

impl Keys {
    /// The keys of this node's cluster.
    #[must_use]
    pub fn new(paths: &Paths) -> Self {
        Self {
            paths: paths.clone(),
        }
    }

    /// Issues a ticket and its CSRF token.
    ///
    /// # Errors
    /// If the keys cannot be read.
    pub fn issue(&self, user: &str, now: Duration) -> CommandResult<(String, String)> {
        let pem = self.file(layout::TICKET_KEY)?;
        let key = PKey::private_key_from_pem(&pem);
        let ticket = key.and_then(|key| sign(&key, user, now));
        let token = self.csrf_secret()?;
        let token = csrf(&token, user, now);
        match (ticket, token) {
            (Ok(ticket), Ok(token)) => Ok((ticket, token)),
            (Err(error), _) | (_, Err(error)) => Err(CommandError::failed(format!(
                "no ticket can be made: {error}; check '{}'",
                self.paths.pve(layout::TICKET_KEY).display()
            ))),
        }
    }

    /// Verifies a ticket; returns nothing if it is not valid.
    ///
    /// # Errors
    /// If the keys cannot be read.
    pub(crate) fn user(&self, ticket: &str, now: Duration) -> CommandResult<Option<Ticket>> {
        let mut keys = vec![PublicKey {
            key: self.public_key(layout::TICKET_PUBLIC_KEY)?,
            replaced: None,
        }];
        let old = self.paths.pve(layout::OLD_TICKET_PUBLIC_KEY);
        if old.exists() {
            let changed = old.metadata().and_then(|found| found.modified()).ok();
            let changed = changed.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            keys.push(PublicKey {
                key: self.public_key(layout::OLD_TICKET_PUBLIC_KEY)?,
                replaced: changed,
            });
        }
        match verify(&keys, ticket, now) {
            Ok(ticket) => Ok(Some(ticket)),
            Err(NotValid::Unknown) => Ok(None),
            // The signature is valid, so strangers cannot flood the log.
            Err(reason) => {
                tracing::warn!("{reason}");
                Ok(None)
            }
        }
    }

    /// Whether a CSRF token belongs to a user's ticket.
    ///
    /// # Errors
    /// If the key cannot be read.
    pub(crate) fn is_csrf_token(
        &self,
        user: &str,
        token: &str,
        now: Duration,
    ) -> CommandResult<bool> {
        let secret = self.csrf_secret()?;
        Ok(is_csrf(&secret, user, token, now))
    }

    fn public_key(&self, name: &str) -> CommandResult<PKey<Public>> {
        let pem = self.file(name)?;
        PKey::public_key_from_pem(&pem).map_err(|error| {
            let path = self.paths.pve(name);
            CommandError::failed(format!("'{}' is not a public key: {error}", path.display()))
        })
    }

    fn csrf_secret(&self) -> CommandResult<String> {
        let key = self.file(layout::CSRF_KEY)?;
        secret_of(&key).map_err(|error| CommandError::failed(format!("no secret: {error}")))
    }

    fn file(&self, name: &str) -> CommandResult<zeroize::Zeroizing<Vec<u8>>> {
        let path = self.paths.pve(name);
        let content = files::read(&path)?.ok_or_else(|| {
            CommandError::failed(format!(
                "'{}' not found: run 'pvecm updatecerts'",
                path.display()
            ))
        })?;
        Ok(zeroize::Zeroizing::new(content))
    }
}

fn sign(key: &PKey<Private>, user: &str, now: Duration) -> Result<String, ErrorStack> {
    let plain = format!("PVE:{}:{}", escape(user), stamp(now));
    let mut signer = Signer::new(MessageDigest::sha1(), key)?;
    let signature = signer.sign_oneshot_to_vec(plain.as_bytes())?;
    Ok(format!("{plain}::{}", BASE64.encode(signature)))
}

fn verify(keys: &[PublicKey], ticket: &str, now: Duration) -> Result<Ticket, NotValid> {
    let ticket = issued(keys, ticket).ok_or(NotValid::Unknown)?;
    let Ticket { user, made } = ticket;
    if is_recent(made, now) {
        return Ok(Ticket { user, made });
    }
    let seconds = now.abs_diff(made).as_secs();
    Err(match made > now {
        true => NotValid::Early { user, seconds },
        false => NotValid::Late { user, seconds },
    })
}

/// Parses a ticket, if the cluster has issued it.
fn issued(keys: &[PublicKey], ticket: &str) -> Option<Ticket> {
    let (plain, signature) = ticket.rsplit_once("::")?;
    let rest = plain.strip_prefix("PVE:")?;
    let (user, made) = rest.rsplit_once(':')?;
    let made = read_stamp(made)?;
    let user = unescape(user)?;
    // Partial tickets, for example without the second factor, start with these characters.
    let is_whole =
        !user.is_empty() && !user.contains(['!', '\0']) && !user.chars().any(char::is_whitespace);
    if !is_whole {
        return None;
    }
    let signature = BASE64.decode(signature).ok()?;
    let proves = |key: &PublicKey| {
        // A replaced key has not signed any later tickets.
        key.replaced.is_none_or(|at| made < at + GRACE)
            && [MessageDigest::sha1(), MessageDigest::sha256()]
                .into_iter()
                .any(|digest| is_signed(&key.key, digest, plain, &signature).unwrap_or(false))
    };
    keys.iter().any(proves).then_some(Ticket { user, made })
}

fn is_signed(
    key: &PKey<Public>,
    digest: MessageDigest,
    plain: &str,
    signature: &[u8],
) -> Result<bool, ErrorStack> {
    Verifier::new(digest, key)?.verify_oneshot(signature, plain.as_bytes())
}

/// The secret for CSRF tokens, derived from the content of the key file.
fn secret_of(key: &[u8]) -> Result<String, ErrorStack> {
    Ok(STANDARD_NO_PAD.encode(hmac(key, b"")?))
}

fn csrf(secret: &str, user: &str, now: Duration) -> Result<String, ErrorStack> {
    let time = stamp(now);
    let mac = hmac(secret.as_bytes(), format!("{time}:{user}").as_bytes())?;
    Ok(format!("{time}:{}", STANDARD_NO_PAD.encode(mac)))
}

fn is_csrf(secret: &str, user: &str, token: &str, now: Duration) -> bool {
    let Some((time, shown)) = token.split_once(':') else {
        return false;
    };
    let Some(made) = read_stamp(time) else {
        return false;
    };
    let Ok(mac) = hmac(secret.as_bytes(), format!("{time}:{user}").as_bytes()) else {
        return false;
    };
    let wanted = STANDARD_NO_PAD.encode(mac);
    is_recent(made, now)
        && wanted.len() == shown.len()
        && openssl::memcmp::eq(wanted.as_bytes(), shown.as_bytes())
}

fn hmac(key: &[u8], message: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let key = PKey::hmac(key)?;
    Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot_to_vec(message)
}

fn is_recent(made: Duration, now: Duration) -> bool {
    made < now + GRACE && now < made + LIFETIME
}

fn stamp(now: Duration) -> String {
    format!("{:08X}", now.as_secs())
}

fn read_stamp(text: &str) -> Option<Duration> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'A'..=b'F');
    let is_stamp = text.len() == 8 && text.bytes().all(is_digit);
    let seconds = is_stamp.then(|| u64::from_str_radix(text, 16).ok())??;
    Some(Duration::from_secs(seconds))
}

fn escape(user: &str) -> String {
    user.replace('%', "%25").replace(':', "%3A")
}

/// Nothing if the name has another escape than those of [`escape`]. It is then from a release that does not escape
/// `%`, and decoding it would name another user than the one that has logged in.
fn unescape(user: &str) -> Option<String> {
    let mut codes = user.split('%').skip(1).filter_map(|rest| rest.get(..2));
    let is_hex = |code: &str| code.bytes().all(|byte| byte.is_ascii_hexdigit());
    if codes.any(|code| is_hex(code) && !["25", "3A"].contains(&code)) {
        return None;
    }
    let user = percent_decode_str(user).decode_utf8().ok()?;
    Some(user.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertText as _;

    use std::sync::LazyLock;

    use openssl::rsa::Rsa;
    use proptest::prelude::*;

    const NOW: Duration = Duration::from_secs(0x6900_0000);

    /// Shared by the tests, as generating a key is slow.
    static KEY: LazyLock<PKey<Private>> = LazyLock::new(new_key);

    fn new_key() -> PKey<Private> {
        PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap()
    }

    fn public(key: &PKey<Private>) -> PublicKey {
        let key = PKey::public_key_from_pem(&key.public_key_to_pem().unwrap()).unwrap();
        let replaced = None;
        PublicKey { key, replaced }
    }

    #[test]
    fn ticket_has_format_of_proxmox() {
        let ticket = sign(&KEY, "root@pam", NOW).unwrap();
        ticket.assert_starts_with("PVE:root@pam:69000000::");
        let found = verify(&[public(&KEY)], &ticket, NOW).unwrap();
        assert_eq!((found.user.as_str(), found.made), ("root@pam", NOW));
    }

    #[test]
    fn ticket_names_one_user_only() {
        for (user, escaped) in [("a%41@pve", "a%2541@pve"), ("a%3A:@pve", "a%253A%3A@pve")] {
            let ticket = sign(&KEY, user, NOW).unwrap();
            ticket.assert_starts_with(&format!("PVE:{escaped}:"));
            assert_eq!(verify(&[public(&KEY)], &ticket, NOW).unwrap().user, user);
        }
        // Older releases of Proxmox VE do not escape the percent sign.
        assert_eq!(unescape("r%6Fot@pam"), None);
        assert_eq!(unescape("5%@pve").unwrap(), "5%@pve");
    }

    /// Created with the libraries of Proxmox VE: Crypt::OpenSSL::RSA 0.33 and Digest::SHA.
    #[test]
    fn ticket_of_proxmox_is_accepted() {
        let pem = "-----BEGIN PUBLIC KEY-----\n\
            MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEA2MutppwhsmjOlDfcrypt\n\
            LecYfsoR+6Shq5RIOqWs5Kxvm9c2k5gSSmWZ7Vr3pLJ6xSOUwZbrr93pBfx5BmbZ\n\
            U0MsMW7NKgOWB36ItF2bylWr2M+0HZ8NLVFWl6O3lZgn+t+P8vbLWv6HfNIaOj1L\n\
            UtfXbIll+Ieqpl6KRNvNQXNEUXE+Cw7/z0JoHB8PyC5CpywjMHCEvwh7U5ZdM0fh\n\
            4dvRa5DuKe23zDGBbi3NaRP5pZc/dNn6tKkjV5Tb788iEXcNZ6T542HY6xAoxe3F\n\
            1H2BoTzcBn4zWfogXCswLGMfUiQbOytZMOdBB0QHVnPXmjA/qn0jLxO2BVVyseWs\n\
            ZQIDAQAB\n-----END PUBLIC KEY-----\n";
        let ticket = "PVE:root@pam:69000000::p/fcqOzxw9yNDEunH8+ZaKtQDP5JjfWVDRQv7fdW7cK5NOOyNv5h\
            PvFggVzoBVDdTZ+8Gg7gO7xH2dBRNmq3h9C52TVbvy0CXNHSxQrcR2Kn4a/+YTXH/9uw/Cx3jLssr930FWE0h5\
            B8ix6zrBo+iFd6HczUcVN/QaD+nkIVh/iTSnNSIRUmQh3a2wWultFnHRNvxGO6tyvmClsH99DoJAtJ52JQBGKb\
            DsH4hG2v2FgkiZL75rw7FKrQJyACBBXyMzUp6/AhcAOu8BJn5FWjc/n0scc6ZDvgMEOBILBK6gnoEKby3/regM\
            L+gGpvKDnfpcJKy1kP5XcQUC0lU05lwg==";
        let public = PublicKey {
            key: PKey::public_key_from_pem(pem.as_bytes()).unwrap(),
            replaced: None,
        };
        assert!(verify(&[public], ticket, NOW).is_ok());
        let secret = secret_of(b"the bytes of the key\n").unwrap();
        assert_eq!(secret, "2DXarESkwRVYjoet9v6470uNywcDzcKC3IkB+6cxKdA");
        let token = "69000000:vVLnPflCyNo+oU2MgY6jBeSmHO0NAOwOk5MtFjPOLq0";
        assert_eq!(csrf(&secret, "root@pam", NOW).unwrap(), token);
    }

    #[test]
    fn ticket_accepts_two_hashes() {
        let keys = [public(&KEY)];
        let plain = "PVE:root@pam:69000000";
        let with = |digest| {
            let mut signer = Signer::new(digest, &KEY).unwrap();
            let signature = signer.sign_oneshot_to_vec(plain.as_bytes()).unwrap();
            format!("{plain}::{}", BASE64.encode(signature))
        };
        assert!(verify(&keys, &with(MessageDigest::sha1()), NOW).is_ok());
        assert!(verify(&keys, &with(MessageDigest::sha256()), NOW).is_ok());
        assert!(verify(&keys, &with(MessageDigest::sha512()), NOW).is_err());
    }

    #[test]
    fn tickets_last_two_hours() {
        let keys = [public(&KEY)];
        let at = |seconds: i64| {
            let made = NOW.as_secs().checked_add_signed(seconds).unwrap();
            let ticket = sign(&KEY, "root@pam", Duration::from_secs(made)).unwrap();
            verify(&keys, &ticket, NOW).map(drop)
        };
        for good in [0, -7199, 299] {
            assert_eq!(at(good), Ok(()));
        }
        for seconds in [7200, 100_000] {
            let user = "root@pam".to_owned();
            let late = NotValid::Late { user, seconds };
            assert_eq!(at(-seconds.cast_signed()), Err(late));
        }
        for seconds in [300, 100_000] {
            let user = "root@pam".to_owned();
            let early = NotValid::Early { user, seconds };
            assert_eq!(at(seconds.cast_signed()), Err(early));
        }
    }

    #[test]
    fn old_key_still_verifies_tickets() {
        let (mut old, new) = (public(&KEY), public(&new_key()));
        let early = sign(&KEY, "root@pam", NOW - Duration::from_secs(3600)).unwrap();
        let late = sign(&KEY, "root@pam", NOW).unwrap();
        old.replaced = Some(NOW - Duration::from_secs(1800));
        let keys = [new, old];
        assert!(verify(&keys, &early, NOW).is_ok());
        assert!(verify(&keys, &late, NOW).is_err());
    }

    #[test]
    fn ticket_without_second_factor_is_invalid() {
        let keys = [public(&KEY)];
        for user in ["!tfa!%7B%7D", "tfa!root@pam", "u2f!root@pam!x", "a b", ""] {
            let ticket = sign(&KEY, user, NOW).unwrap();
            let found = verify(&keys, &ticket, NOW);
            assert_eq!(found, Err(NotValid::Unknown), "{user}");
        }
    }

    #[test]
    fn csrf_tokens_belong_to_user_and_time() {
        let token = csrf("secret", "root@pam", NOW).unwrap();
        assert!(is_csrf("secret", "root@pam", &token, NOW));
        assert!(!is_csrf("secret", "other@pam", &token, NOW));
        assert!(!is_csrf("another", "root@pam", &token, NOW));
        assert!(!is_csrf("secret", "root@pam", &token, NOW + LIFETIME));
        for refused in ["", ":", "69000000", "69000000:", &token[1..]] {
            assert!(!is_csrf("secret", "root@pam", refused, NOW), "{refused}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn modified_ticket_is_invalid(place in 0usize..200, byte in 0x20u8..0x7f) {
            let ticket = sign(&KEY, "root@pam", NOW).unwrap();
            let mut bytes = ticket.clone().into_bytes();
            let place = place % bytes.len();
            bytes[place] = byte;
            let changed = String::from_utf8(bytes).unwrap();
            let found = verify(&[public(&KEY)], &changed, NOW);
            prop_assert_eq!(found.is_ok(), changed == ticket);
        }

        #[test]
        fn ticket_parse_never_panics(text in ".*") {
            let keys = &[public(&KEY)];
            let unknown = || Err(NotValid::Unknown);
            prop_assert_eq!(verify(keys, &text, NOW), unknown());
            prop_assert_eq!(verify(keys, &format!("PVE:{text}:69000000::AAAA"), NOW), unknown());
            prop_assert!(!is_csrf("secret", "root@pam", &text, NOW));
        }

        #[test]
        fn user_name_round_trip(user in "[^!\\s\\x00%]{1,40}") {
            prop_assume!(!user.chars().any(char::is_whitespace));
            let ticket = sign(&KEY, &user, NOW).unwrap();
            let found = verify(&[public(&KEY)], &ticket, NOW).unwrap();
            prop_assert_eq!(found.user, user);
        }
    }
}
