//! Authentication of requests by ticket, join token, or the proof of a member.

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE};
use openssl::sha::sha256;
use percent_encoding::percent_decode_str;
use zeroize::Zeroizing;

use super::answer::ApiError;
use super::ticket::Keys;
use crate::error::{CommandError, CommandResult};
use crate::host::keys::token::{SCHEME, TokenId, TokenRefused, TokenSecret, Tokens};
use crate::host::remote::member::{self, Exchange};
use crate::host::{Host, Paths, files, pve, unix_time};

/// Name of the ticket cookie.
const TICKET: &str = "PVEAuthCookie";
/// Name of the CSRF token's header.
const CSRF: &str = "csrfpreventiontoken";
/// The only user with all privileges.
pub(crate) const ROOT: &str = "root@pam";

/// Digest of a ticket.
pub(crate) type Digest = [u8; 32];

/// The credentials of a request.
#[derive(Debug, Default)]
pub(crate) struct SentCredentials {
    ticket: Option<Zeroizing<String>>,
    csrf: Option<String>,
    join_token: Option<Zeroizing<String>>,
    member: Option<Zeroizing<String>>,
    is_api_token: bool,
}

/// The authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A caller without a login.
    Nobody,
    /// A user with a valid ticket.
    User(String),
    /// A node with a valid join token.
    Joiner {
        /// ID of the token.
        id: TokenId,
        /// Secret of the token.
        secret: TokenSecret,
    },
    /// A node with a key of the cluster.
    Member(Exchange),
}

impl Caller {
    /// The name for the log.
    #[must_use]
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Nobody => "-".to_owned(),
            Self::User(user) => user.clone(),
            Self::Joiner { id, .. } => format!("token {id}"),
            Self::Member(_) => "member".to_owned(),
        }
    }
}

impl SentCredentials {
    /// Reads the credentials from the headers. The cookie takes precedence over `Authorization`.
    #[must_use]
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let cookies = headers.get_all(COOKIE).iter();
        let cookies = cookies.filter_map(|cookie| cookie.to_str().ok());
        let mut ticket = cookies.filter_map(|cookie| value(cookie, TICKET)).next();
        let authorization = headers.get(AUTHORIZATION);
        let authorization = authorization.and_then(|header| header.to_str().ok());
        let authorization = authorization.unwrap_or_default();
        if ticket.is_none() {
            ticket = value(authorization, TICKET);
        }
        let csrf = headers.get(CSRF).and_then(|header| header.to_str().ok());
        Self {
            ticket,
            csrf: csrf.map(str::to_owned),
            join_token: value(authorization, SCHEME),
            member: value(authorization, member::SCHEME),
            is_api_token: value(authorization, "PVEAPIToken").is_some(),
        }
    }

    /// Digest of the ticket, if there is one.
    #[must_use]
    pub(crate) fn digest(&self) -> Option<Digest> {
        self.ticket.as_ref().map(|ticket| sha256(ticket.as_bytes()))
    }

    /// Authenticates the caller. `is_change` means that the call is not read-only.
    ///
    /// # Errors
    /// 401 if the credentials are invalid, 500 if they cannot be checked.
    pub(crate) fn caller(&self, host: &Host, is_change: bool) -> Result<Caller, ApiError> {
        let failed = || ApiError::new(401, "Authentication failed!");
        let unchecked = |failure| cannot_check(&host.paths, &failure);
        if let Some(ticket) = &self.ticket {
            let keys = Keys::new(&host.paths);
            let now = unix_time();
            let user = keys.user(ticket, now).map_err(unchecked)?;
            let user = user.ok_or_else(failed)?.user;
            if !is_enabled(&host.paths, &user).map_err(unchecked)? {
                return Err(failed());
            }
            if is_change {
                let token = self.csrf.as_deref().unwrap_or_default();
                let is_good = keys.is_csrf_token(&user, token, now);
                if !is_good.map_err(unchecked)? {
                    let text = "Permission denied - invalid csrf token";
                    return Err(ApiError::new(401, text));
                }
            }
            return Ok(Caller::User(user));
        }
        if let Some(token) = &self.join_token {
            let (id, secret) = token.split_once(':').ok_or_else(failed)?;
            let id: TokenId = id.parse().map_err(|_| failed())?;
            let secret = TokenSecret::read(secret.to_owned()).ok_or_else(failed)?;
            return match Tokens::new(&host.paths).check(&id, &secret) {
                // The owner of a used token may still undo its changes.
                Ok(()) | Err(TokenRefused::Used) => Ok(Caller::Joiner { id, secret }),
                Err(TokenRefused::Failed(text)) => Err(ApiError::new(500, text)),
                Err(refused) => Err(ApiError::new(401, refused.to_string())),
            };
        }
        if let Some(proof) = &self.member {
            return Exchange::accept(host, proof)
                .map(Caller::Member)
                .ok_or_else(failed);
        }
        if self.is_api_token {
            let text = "API tokens are not known here: log in with root's password, or join with a \
                        token of 'pvecm token'";
            return Err(ApiError::new(401, text));
        }
        Err(ApiError::new(401, "No ticket"))
    }
}

/// Whether `user.cfg` permits a user to log in. Root needs no entry.
pub(super) fn is_enabled(paths: &Paths, user: &str) -> CommandResult<bool> {
    let text = files::read(&paths.pve("user.cfg"))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let entry = text.lines().find_map(|line| {
        let mut fields = line.trim().split(':');
        let is_it = fields.next() == Some("user") && fields.next() == Some(user);
        is_it.then(|| (fields.next(), fields.next()))
    });
    let Some((enabled, expires)) = entry else {
        return Ok(user == ROOT);
    };
    let expires: u64 = expires.and_then(|text| text.parse().ok()).unwrap_or(0);
    let is_expired = expires != 0 && expires < unix_time().as_secs();
    Ok(enabled == Some("1") && !is_expired)
}

/// The response if logins cannot be checked. The reason is only logged, as the caller is not
/// authenticated, unless `/etc/pve` is not mounted.
pub(super) fn cannot_check(paths: &Paths, reason: &CommandError) -> ApiError {
    tracing::error!("cannot check logins: {reason}");
    let text = match pve::need_mount(paths) {
        Err(_) => "/etc/pve is not mounted on this node: 'pvecm doctor' there says why".to_owned(),
        Ok(()) => "cannot check logins on this node; see its log".to_owned(),
    };
    ApiError::new(500, text)
}

/// The text after `name=` or `name ` in a header, up to the next semicolon.
fn value(header: &str, name: &str) -> Option<Zeroizing<String>> {
    let starts = header.match_indices(name).map(|(at, _)| at);
    let mut starts = starts.filter(|at| {
        let before = header[..*at].chars().next_back();
        before.is_none_or(|before| before.is_whitespace() || before == ';')
    });
    let rest = starts.find_map(|at| {
        let rest = &header[at + name.len()..];
        rest.strip_prefix('=').or_else(|| rest.strip_prefix(' '))
    })?;
    let value = rest.split(';').next().unwrap_or_default().trim();
    let text = percent_decode_str(value).decode_utf8().ok()?;
    (!text.is_empty()).then(|| Zeroizing::new(text.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    use hyper::header::HeaderValue;

    fn ticket(name: hyper::header::HeaderName, text: &str) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::from_str(text).unwrap());
        SentCredentials::from_headers(&headers)
            .ticket
            .map(|ticket| ticket.to_string())
    }

    #[test]
    fn ticket_comes_from_cookie_or_authorization() {
        let found = Some("PVE:root@pam:69000000::a+b/c=".to_owned());
        let cookie = "x=1; PVEAuthCookie=PVE%3Aroot%40pam%3A69000000%3A%3Aa+b%2Fc%3D; y=2";
        assert_eq!(ticket(COOKIE, cookie), found);
        let plain = "PVEAuthCookie=PVE:root@pam:69000000::a+b/c=";
        assert_eq!(ticket(COOKIE, plain), found);
        assert_eq!(ticket(AUTHORIZATION, plain), found);
        let blank = "PVEAuthCookie PVE:root@pam:69000000::a+b/c=";
        assert_eq!(ticket(AUTHORIZATION, blank), found);
        assert_eq!(ticket(COOKIE, "XPVEAuthCookie=a"), None);
        assert_eq!(ticket(COOKIE, "PVEAuthCookie="), None);
        assert_eq!(ticket(COOKIE, "PVEAuthCookie=%ff"), None);
    }
}
