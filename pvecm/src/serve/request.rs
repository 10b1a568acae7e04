//! Request handling, from the request to its response.

use std::net::IpAddr;
use std::sync::Arc;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use hyper::{Method, Request};
use percent_encoding::percent_decode_str;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use super::answer::{Answer, ApiError};
use super::auth::{Caller, SentCredentials};
use super::form::{Values, decode_form, decode_json};
use super::params::Params;
use super::routes::{Call, Route, Who, find};
use super::threads::on_thread;
use super::{Server, calls, login, page};
use crate::host::wait::now;

/// Base path of the API. Other formats of Proxmox VE are not supported.
const BASE: &str = "/api2/json";

/// Handles a request; always returns a response.
pub(crate) async fn respond(
    server: &Arc<Server>,
    from: IpAddr,
    request: Request<Incoming>,
) -> Answer {
    let start = now();
    let method = request.method().clone();
    let path = shown_path(request.uri().path());
    let mut caller = Caller::Nobody;
    let answer = match handle(server, from, request, &mut caller).await {
        Ok(answer) => answer,
        Err(error) => {
            if error.status == 401 {
                sleep(server.limits.failed_login).await;
            }
            if !error.errors.is_empty() || error.status >= 500 {
                tracing::debug!(errors = ?error.errors, "{}", error.message);
            }
            error.answer()
        }
    };
    let took = now().saturating_duration_since(start).as_millis();
    let (name, status) = (caller.name(), answer.status().as_u16());
    // The web page reads the state every few seconds.
    if method == Method::GET && answer.status().is_success() {
        tracing::debug!("{from} {name} {method} {path} {status} {took} ms");
    } else {
        tracing::info!("{from} {name} {method} {path} {status} {took} ms");
    }
    answer
}

async fn handle(
    server: &Arc<Server>,
    from: IpAddr,
    request: Request<Incoming>,
    caller: &mut Caller,
) -> Result<Answer, ApiError> {
    let method = request.method().clone();
    if ![Method::GET, Method::POST, Method::PUT, Method::DELETE].contains(&method) {
        let text = format!("method '{method}' not available");
        return Err(ApiError::new(501, text));
    }
    if request.headers().contains_key(TRANSFER_ENCODING) {
        let text = "chunked transfer encoding not supported";
        return Err(ApiError::new(501, text));
    }
    let path = percent_decode_str(request.uri().path()).decode_utf8();
    let path = path.map_err(|_| ApiError::new(400, "the path is not UTF-8"))?;
    if let Some(answer) = page::find(&method, &path, || server.host.is_plain()) {
        return Ok(answer);
    }
    let path = path.strip_prefix(BASE).filter(|rest| rest.starts_with('/'));
    let path = path.ok_or_else(|| ApiError::new(404, "no such file"))?;
    let route = find(&method, path);
    if !matches!(&route, Some(route) if route.who == Who::Anybody) {
        let shown = SentCredentials::from_headers(request.headers());
        let call = route.as_ref().map(|route| route.call);
        *caller = on_thread(server, &server.call_turns, move |server| {
            let known = shown.caller(&server.host, method != Method::GET);
            server.followers.recognize(shown.digest(), call, known)
        })
        .await?;
    }
    let Some(route) = route else {
        let method = request.method();
        let text = format!("Method '{method} {path}' not implemented");
        return Err(ApiError::new(501, text));
    };
    may_call(caller, &route)?;
    let (method, path) = (request.method().clone(), path.to_owned());
    let params = params(server, request, &route).await?;
    if let Caller::Member(exchange) = caller
        && !server
            .spent
            .permits(exchange, (&method, &path, &params.pairs()))
    {
        let text = "the proof is for another request, or was used before";
        return Err(ApiError::new(401, text));
    }
    if let Call::Login = route.call {
        return login::login(server, from, params).await;
    }
    let caller = caller.clone();
    on_thread(server, &server.call_turns, move |server| {
        calls::run(server, &caller, route.call, params)
    })
    .await
}

fn may_call(caller: &Caller, route: &Route) -> Result<(), ApiError> {
    let is_allowed = match caller {
        Caller::Nobody => route.who == Who::Anybody,
        Caller::Member(exchange) => route.who == Who::Member(exchange.key),
        _ if route.who > Who::Root => false,
        Caller::User(user) => user == super::auth::ROOT || route.who <= Who::User,
        Caller::Joiner { .. } => route.for_joiners,
    };
    if is_allowed {
        return Ok(());
    }
    Err(ApiError::new(
        403,
        match (caller, route.who) {
            (Caller::Joiner { .. }, _) => "a join token may do no more than let one node join",
            (Caller::Member(_), _) | (_, Who::Member(_)) => {
                "calls of nodes and calls of users are separate"
            }
            (_, Who::Audit) => "Permission check failed (/, Sys.Audit)",
            (_, Who::Modify) => "Permission check failed (/, Sys.Modify)",
            _ => "Permission check failed (user != root@pam)",
        },
    ))
}

/// Parses the parameters of a request from its body, query and path.
async fn params(
    server: &Server,
    request: Request<Incoming>,
    route: &Route,
) -> Result<Params, ApiError> {
    let mut values = Values::new();
    let (parts, body) = request.into_parts();
    let has_body = !body.is_end_stream()
        || parts
            .headers
            .get(CONTENT_LENGTH)
            .is_some_and(|length| length.as_bytes() != b"0");
    if has_body {
        if ![Method::POST, Method::PUT].contains(&parts.method) {
            let text = format!("Unexpected content for method '{}'", parts.method);
            return Err(ApiError::new(501, text));
        }
        let kind = parts.headers.get(CONTENT_TYPE);
        let kind = kind.map(|kind| kind.to_str().unwrap_or("?")).unwrap_or("");
        let kind = kind.split(';').next().unwrap_or_default().trim();
        let is_json = kind.eq_ignore_ascii_case("application/json");
        let is_form =
            kind.is_empty() || kind.eq_ignore_ascii_case("application/x-www-form-urlencoded");
        if !is_json && !is_form {
            return Err(ApiError::new(415, "send a form or a JSON object"));
        }
        let limit = match route.call {
            Call::Login => server.limits.login_size,
            Call::ChangeFile => calls::FILE_BODY_MAX,
            _ => server.limits.body_size,
        };
        let body = read_body(server, body, limit).await?;
        if is_json {
            decode_json(&body, &mut values)?;
        } else {
            decode_form(&body, &mut values)?;
        }
    }
    let mut query = Values::new();
    decode_form(parts.uri.query().unwrap_or_default().as_bytes(), &mut query)?;
    values.extend(query);
    for (name, value) in &route.from_path {
        let text = "duplicate parameter (already defined in URI) with conflicting values!";
        let given = values.insert((*name).to_owned(), vec![value.clone()]);
        if given.is_some_and(|given| given != [value.clone()]) {
            return Err(ApiError::parameter(name, text));
        }
    }
    Ok(Params::new(values))
}

async fn read_body(
    server: &Server,
    body: Incoming,
    limit: usize,
) -> Result<Zeroizing<Vec<u8>>, ApiError> {
    let too_large = || ApiError::new(413, format!("more than {limit} bytes of data"));
    if body.size_hint().lower() > u64::try_from(limit).unwrap_or(u64::MAX) {
        return Err(too_large());
    }
    let whole = timeout(server.limits.body, Limited::new(body, limit).collect()).await;
    let whole = whole.map_err(|_| ApiError::new(408, "the request body timed out"))?;
    match whole {
        Ok(whole) => Ok(Zeroizing::new(whole.to_bytes().to_vec())),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(too_large()),
        Err(_) => Err(ApiError::new(400, "the request body is incomplete")),
    }
}

/// A path for the log: shortened, and without line breaks.
fn shown_path(path: &str) -> String {
    let shown = path.chars().take(120);
    shown
        .map(|ch| if ch.is_control() { '?' } else { ch })
        .collect()
}
