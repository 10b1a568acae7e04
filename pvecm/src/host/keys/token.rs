//! Join tokens: a single line of text that lets one node join, once and for a limited time.
//!
//! The text is `PVEJOIN1-`, followed by a JSON object in URL-safe base64 without padding. The
//! object contains `id`, `secret`, `address` and `fingerprint` (of the certificate of the member
//! that issued it). Requests carry it as `Authorization: PVEJoinToken=ID:SECRET`.
//!
//! Each token has a file in `/etc/pve/priv/join-tokens` with a hash of the secret. It is `ID.json`
//! for an unused token and `ID.used` for a used one. A token is used by renaming its file: if
//! several nodes try that at once, the cluster file system lets only one succeed.
//!
//! Invariants: the secret is in no file; a token admits at most one node.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use corosync_os::text::hex;
use pmxcfs_core::layout::TOKENS;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::retired;
use crate::cluster::value::{Fingerprint, NodeName};
use crate::error::{CommandError, CommandResult};
use crate::host::files::{self, SECRET, failed};
use crate::host::{Paths, unix_time};

/// Prefix of each token; the number changes with the format.
pub(crate) const PREFIX: &str = "PVEJOIN1-";
/// Authentication scheme of join tokens.
pub(crate) const SCHEME: &str = "PVEJoinToken";
/// Length of a secret in bytes.
const SECRET_SIZE: usize = 32;
/// Length of an ID in bytes.
const ID_SIZE: usize = 8;
/// How long an admitted node may withdraw its admission.
const UNDO_LIFETIME: Duration = Duration::from_secs(900);
/// File extension of an unused token.
const FRESH: &str = "json";
/// File extension of a used token.
const USED: &str = "used";

/// ID of a token: 16 hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenId(String);

/// The secret of a token. Wiped on drop, and never shown by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret(Zeroizing<String>);

/// A decoded token: all that a joining node needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// ID of the token.
    pub id: TokenId,
    /// Secret of the token.
    pub secret: TokenSecret,
    /// Address or host name of a member.
    pub address: String,
    /// Fingerprint of that member's certificate.
    pub fingerprint: Fingerprint,
}

/// Error for a text that is not a join token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a valid join token: it starts with '{PREFIX}'; copy all that 'pvecm token' has printed"
)]
pub struct NotAToken;

#[derive(Serialize, Deserialize)]
struct Fields {
    id: String,
    secret: String,
    address: String,
    fingerprint: String,
}

impl JoinToken {
    /// Whether a text contains a token, or the start of one.
    pub(crate) fn is_in(text: &str) -> bool {
        // These letters encode the start of a JSON object.
        text.split(PREFIX).skip(1).any(|it| it.starts_with("eyJ"))
    }

    /// The value of the `Authorization` header.
    #[must_use]
    pub fn authorization(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{SCHEME}={}:{}", self.id, *self.secret.0))
    }

    /// The token as a line of text.
    #[must_use]
    pub fn text(&self) -> Zeroizing<String> {
        let mut fields = Fields {
            id: self.id.0.clone(),
            secret: self.secret.0.to_string(),
            address: self.address.clone(),
            fingerprint: self.fingerprint.to_string(),
        };
        let json = Zeroizing::new(serde_json::to_string(&fields).unwrap_or_default());
        fields.secret.zeroize();
        Zeroizing::new(format!("{PREFIX}{}", BASE64.encode(json.as_bytes())))
    }
}

impl FromStr for JoinToken {
    type Err = NotAToken;

    fn from_str(text: &str) -> Result<Self, NotAToken> {
        // Terminals and mail programs wrap long lines.
        let text = Zeroizing::new(String::from_iter(text.split_whitespace()));
        let text = text.strip_prefix(PREFIX).ok_or(NotAToken)?;
        let json = Zeroizing::new(BASE64.decode(text).map_err(|_| NotAToken)?);
        let fields: Fields = serde_json::from_slice(&json).map_err(|_| NotAToken)?;
        let secret = TokenSecret::read(fields.secret).ok_or(NotAToken)?;
        if !crate::cluster::value::is_address(&fields.address) {
            return Err(NotAToken);
        }
        Ok(Self {
            id: fields.id.parse()?,
            secret,
            address: fields.address,
            fingerprint: fields.fingerprint.parse().map_err(|_| NotAToken)?,
        })
    }
}

impl FromStr for TokenId {
    type Err = NotAToken;

    fn from_str(text: &str) -> Result<Self, NotAToken> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() == 2 * ID_SIZE && text.bytes().all(is_digit) {
            Ok(Self(text.to_owned()))
        } else {
            Err(NotAToken)
        }
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TokenSecret {
    /// Parses a secret; an invalid text is wiped.
    pub(crate) fn read(mut text: String) -> Option<Self> {
        let is_secret = BASE64
            .decode(&text)
            .is_ok_and(|mut bytes| (bytes.len() == SECRET_SIZE, bytes.zeroize()).0);
        if is_secret {
            Some(Self(Zeroizing::new(text)))
        } else {
            text.zeroize();
            None
        }
    }

    fn hash(&self) -> [u8; 32] {
        openssl::sha::sha256(self.0.as_bytes())
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret")
    }
}

/// The stored record of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// SHA-256 of the secret's text, in hexadecimal.
    hash: String,
    /// Seconds since 1970.
    created: u64,
    /// Seconds since 1970.
    expires: u64,
    /// The node that issued it.
    node: String,
    /// The node that it admitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    joined: Option<String>,
}

/// A token in the output of `pvecm token list`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listed {
    /// ID of the token.
    pub id: String,
    /// Seconds since 1970.
    pub created: u64,
    /// Seconds since 1970.
    pub expires: u64,
    /// The node that issued it.
    pub node: String,
}

/// Why a token was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenRefused {
    /// The ID is unknown, or the secret is wrong.
    #[error("unknown join token: revoked, expired or never issued")]
    Unknown,
    /// It has expired.
    #[error("join token has expired: create one with 'pvecm token'")]
    Expired,
    /// It has admitted a node already.
    #[error("join token was already used: create one with 'pvecm token'")]
    Used,
    /// It could not be read or marked as used.
    #[error("cannot check join token: {0}")]
    Failed(String),
}

/// The cluster's tokens.
#[derive(Clone, Debug)]
pub struct Tokens {
    paths: Paths,
    directory: PathBuf,
}

/// A token that this process is using: [`assign`](Self::assign) or [`release`](Self::release) it.
#[derive(Debug)]
#[must_use = "a token that admitted no node must be released"]
pub(crate) struct Claim {
    tokens: Tokens,
    id: TokenId,
    record: Record,
}

impl Tokens {
    /// The tokens of this node's cluster.
    #[must_use]
    pub fn new(paths: &Paths) -> Self {
        Self {
            paths: paths.clone(),
            directory: paths.pve(TOKENS),
        }
    }

    /// Issues a token. Only the return value contains the secret.
    ///
    /// # Errors
    /// If the cluster file system is not writable.
    pub fn create(
        &self,
        node: &NodeName,
        lifetime: Duration,
    ) -> CommandResult<(TokenId, TokenSecret)> {
        files::make_directory(&self.directory)?;
        self.sweep();
        let mut secret = Zeroizing::new([0; SECRET_SIZE]);
        let mut id = [0; ID_SIZE];
        let random = openssl::rand::rand_bytes(secret.as_mut());
        let random = random.and_then(|()| openssl::rand::rand_bytes(&mut id));
        random.map_err(|error| CommandError::failed(format!("no random numbers: {error}")))?;
        let id = TokenId(hex(&id));
        let secret = TokenSecret(Zeroizing::new(BASE64.encode(*secret)));
        let now = unix_time();
        let record = Record {
            hash: hex(&secret.hash()),
            created: now.as_secs(),
            expires: (now + lifetime).as_secs(),
            node: node.to_string(),
            joined: None,
        };
        self.write(&self.path(&id, FRESH), &record)?;
        Ok((id, secret))
    }

    /// The unused tokens.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn list(&self) -> CommandResult<Vec<Listed>> {
        let now = unix_time().as_secs();
        let mut listed = Vec::new();
        for id in self.ids(FRESH)? {
            if let Ok(Some(record)) = self.read(&self.path(&id, FRESH))
                && record.expires > now
            {
                listed.push(Listed {
                    id: id.0,
                    created: record.created,
                    expires: record.expires,
                    node: record.node,
                });
            }
        }
        listed.sort_by(|one, other| (one.created, &one.id).cmp(&(other.created, &other.id)));
        Ok(listed)
    }

    /// Revokes a token; returns whether it existed.
    ///
    /// # Errors
    /// If the cluster file system is not writable.
    pub fn revoke(&self, id: &TokenId) -> CommandResult<bool> {
        let found = [FRESH, USED].map(|state| self.path(id, state));
        if !found.iter().any(|path| path.exists()) {
            return Ok(false);
        }
        self.retire(&found).map(|()| true)
    }

    /// The files of all tokens, or of those that `issuer` has created. A used token counts too: for a while, it can
    /// add its node again.
    pub(crate) fn files(&self, issuer: Option<&NodeName>) -> CommandResult<Vec<PathBuf>> {
        if !self.directory.exists() {
            return Ok(Vec::new());
        }
        let is_meant = |path: &PathBuf| {
            let is_by = |node: &NodeName| matches!(self.read(path), Ok(Some(record)) if record.node == node.as_str());
            issuer.is_none_or(is_by)
        };
        let names = files::names(&self.directory)?.into_iter();
        let paths = names.map(|name| self.directory.join(name));
        Ok(paths.filter(is_meant).collect())
    }

    /// Revokes the tokens that [`files`](Self::files) finds.
    pub(crate) fn withdraw(&self, issuer: Option<&NodeName>) -> CommandResult {
        self.retire(&self.files(issuer)?)
    }

    /// Removes these files of tokens for good.
    fn retire(&self, found: &[PathBuf]) -> CommandResult {
        if found.is_empty() {
            return Ok(());
        }
        let ids = found.iter().filter_map(|path| path.file_stem()?.to_str());
        let names = Vec::from_iter(ids.map(|id| format!("{TOKENS}/{id}")));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let remove = || found.iter().try_for_each(|path| files::remove(path));
        retired::by(&self.paths, &names, remove)
    }

    /// Checks whether a token can be used now.
    ///
    /// # Errors
    /// Why it cannot be used.
    pub(crate) fn check(&self, id: &TokenId, secret: &TokenSecret) -> Result<(), TokenRefused> {
        match self.proven(id, FRESH, secret)? {
            Some(_) => Ok(()),
            None => Err(match self.proven(id, USED, secret)? {
                Some(_) => TokenRefused::Used,
                None => TokenRefused::Unknown,
            }),
        }
    }

    /// Marks a token as used, so that no other caller can use it.
    ///
    /// # Errors
    /// Why it cannot be used.
    pub(crate) fn claim(&self, id: &TokenId, secret: &TokenSecret) -> Result<Claim, TokenRefused> {
        self.check(id, secret)?;
        let Some(record) = self.proven(id, FRESH, secret)? else {
            return Err(TokenRefused::Used);
        };
        let claim = Claim {
            tokens: self.clone(),
            id: id.clone(),
            record,
        };
        // Renamed to a unique name first. If another node has renamed the file, this kernel may
        // still know it by both names; a direct rename would then do nothing and report success.
        let mut own = [0; ID_SIZE];
        let random = openssl::rand::rand_bytes(&mut own);
        random.map_err(|error| TokenRefused::Failed(error.to_string()))?;
        let own = self.path(id, &hex(&own));
        let moved = fs::rename(self.path(id, FRESH), &own);
        match moved.and_then(|()| fs::rename(&own, self.path(id, USED))) {
            Ok(()) => Ok(claim),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(TokenRefused::Used),
            Err(error) => Err(TokenRefused::Failed(error.to_string())),
        }
    }

    /// The node that a used token has admitted, until the token's expiry.
    ///
    /// # Errors
    /// If there is no such token, or the secret is wrong.
    pub(crate) fn joined(
        &self,
        id: &TokenId,
        secret: &TokenSecret,
    ) -> Result<Option<NodeName>, TokenRefused> {
        let record = self.proven(id, USED, secret)?;
        let record = record.ok_or(TokenRefused::Unknown)?;
        Ok(record.joined.and_then(|name| name.parse().ok()))
    }

    /// The record of a token, if the secret is correct.
    fn proven(
        &self,
        id: &TokenId,
        state: &str,
        secret: &TokenSecret,
    ) -> Result<Option<Record>, TokenRefused> {
        let record = self.read(&self.path(id, state));
        let record = record.map_err(|failure| TokenRefused::Failed(failure.to_string()))?;
        let Some(record) = record else {
            return Ok(None);
        };
        let shown = hex(&secret.hash());
        let is_same = shown.len() == record.hash.len()
            && openssl::memcmp::eq(shown.as_bytes(), record.hash.as_bytes());
        if !is_same {
            return Err(TokenRefused::Unknown);
        }
        if record.expires <= unix_time().as_secs() {
            return Err(TokenRefused::Expired);
        }
        Ok(Some(record))
    }

    /// Removes expired tokens. If that fails, the next call tries again.
    fn sweep(&self) {
        let now = unix_time().as_secs();
        let entries = fs::read_dir(&self.directory).into_iter().flatten();
        for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
            if let Ok(Some(record)) = self.read(&path)
                && record.expires <= now
            {
                drop(fs::remove_file(path));
            }
        }
    }

    fn ids(&self, state: &str) -> CommandResult<Vec<TokenId>> {
        let entries = match fs::read_dir(&self.directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed("read", &self.directory, &error)),
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let id = |name: String| name.strip_suffix(&format!(".{state}"))?.parse().ok();
        Ok(names.filter_map(id).collect())
    }

    fn read(&self, path: &Path) -> CommandResult<Option<Record>> {
        let Some(text) = files::read(path)? else {
            return Ok(None);
        };
        let record = serde_json::from_slice(&text);
        record.map_err(|error| failed("read", path, &io::Error::other(error)))
    }

    fn write(&self, path: &Path, record: &Record) -> CommandResult {
        let text = serde_json::to_vec(record).unwrap_or_default();
        files::replace(path, &text, SECRET)
    }

    fn path(&self, id: &TokenId, state: &str) -> PathBuf {
        self.directory.join(format!("{id}.{state}"))
    }
}

impl Claim {
    /// Records that the token has admitted `node`.
    ///
    /// # Errors
    /// If that cannot be written; the token is used anyway.
    pub(crate) fn assign(mut self, node: &NodeName) -> CommandResult {
        self.record.joined = Some(node.to_string());
        let until = (unix_time() + UNDO_LIFETIME).as_secs();
        self.record.expires = self.record.expires.min(until);
        let path = self.tokens.path(&self.id, USED);
        self.tokens.write(&path, &self.record)
    }

    /// Releases the token: it has admitted no node, and can be used again.
    ///
    /// # Errors
    /// If the cluster file system is not writable; the token is then lost.
    pub(crate) fn release(self) -> CommandResult {
        let path = self.tokens.path(&self.id, USED);
        fs::rename(&path, self.tokens.path(&self.id, FRESH))
            .map_err(|error| failed("give back the token", &path, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use std::sync::Barrier;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A node and its tokens, one of which it has just issued.
    fn issued(lifetime: Duration) -> (TestNode, Tokens, TokenId, TokenSecret) {
        let node = TestNode::new("n1", &[]);
        let tokens = Tokens::new(&node.paths);
        assert_eq!(tokens.list().unwrap(), []);
        let (id, secret) = tokens.create(&node.name, lifetime).unwrap();
        (node, tokens, id, secret)
    }

    #[test]
    fn token_admits_one_node() {
        let (_node, tokens, id, secret) = issued(HOUR);
        assert_eq!(tokens.list().unwrap()[0].id, id.to_string());
        tokens.check(&id, &secret).unwrap();
        let claim = tokens.claim(&id, &secret).unwrap();
        assert_eq!(tokens.check(&id, &secret), Err(TokenRefused::Used));
        assert_eq!(tokens.list().unwrap(), []);
        assert_eq!(tokens.joined(&id, &secret), Ok(None));
        claim.assign(&"n2".parse().unwrap()).unwrap();
        assert_eq!(tokens.claim(&id, &secret).unwrap_err(), TokenRefused::Used);
        let joined = tokens.joined(&id, &secret).unwrap().unwrap();
        assert_eq!(joined.as_str(), "n2");
        // Afterwards, the token can do nothing, however long it was valid.
        let record = tokens.read(&tokens.path(&id, USED)).unwrap().unwrap();
        assert!(record.expires <= (unix_time() + UNDO_LIFETIME).as_secs());
    }

    #[test]
    fn unused_token_is_released() {
        let (_node, tokens, id, secret) = issued(HOUR);
        tokens.claim(&id, &secret).unwrap().release().unwrap();
        tokens.check(&id, &secret).unwrap();
    }

    #[test]
    fn concurrent_claims_of_token_have_one_winner() {
        let (_node, tokens, id, secret) = issued(HOUR);
        let start = Barrier::new(8);
        let winners = std::thread::scope(|scope| {
            let claim = || {
                start.wait();
                tokens.claim(&id, &secret).is_ok()
            };
            let racers: Vec<_> = (0..8).map(|_| scope.spawn(claim)).collect();
            let won = racers.into_iter().map(|racer| racer.join().unwrap());
            won.filter(|won| *won).count()
        });
        assert_eq!(winners, 1);
    }

    #[test]
    fn expired_revoked_and_unknown_tokens_are_rejected() {
        let (node, tokens, id, secret) = issued(Duration::ZERO);
        assert_eq!(tokens.check(&id, &secret), Err(TokenRefused::Expired));
        assert_eq!(tokens.list().unwrap(), []);
        let (other_id, other) = tokens.create(&node.name, HOUR).unwrap();
        // Issuing a token removes expired ones.
        assert_eq!(tokens.check(&id, &secret), Err(TokenRefused::Unknown));
        assert_eq!(tokens.check(&other_id, &secret), Err(TokenRefused::Unknown));
        assert!(tokens.revoke(&other_id).unwrap());
        assert!(!tokens.revoke(&other_id).unwrap());
        assert_eq!(tokens.check(&other_id, &other), Err(TokenRefused::Unknown));
    }

    #[test]
    fn token_file_is_private_without_secret() {
        let (node, _, id, secret) = issued(HOUR);
        let path = format!("etc/pve/priv/join-tokens/{id}.json");
        assert!(!node.read(&path).contains(secret.0.as_str()));
        assert_eq!(node.mode(&path), 0o600);
        assert_eq!(format!("{secret:?}"), "TokenSecret");
    }

    #[test]
    fn token_is_parsed_from_text() {
        let (_, _, id, secret) = issued(HOUR);
        let token = JoinToken {
            id,
            secret,
            address: "fd00::1".to_owned(),
            fingerprint: Fingerprint::new([7; 32]),
        };
        let text = token.text();
        assert!(!text.contains(char::is_whitespace));
        assert_eq!(format!(" {}\n", *text).parse(), Ok(token));
        for refused in ["", PREFIX, "PVEJOIN1-e30", &text[1..], &text[..60]] {
            assert!(refused.parse::<JoinToken>().is_err(), "{refused}");
        }
        for id in [
            "",
            "../../../secret1",
            "0123456789ABCDEF",
            "0123456789abcde/",
        ] {
            assert!(id.parse::<TokenId>().is_err(), "{id}");
        }
    }
}
