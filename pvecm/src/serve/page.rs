//! The web page: files that are part of the program.
//!
//! They contain no data of the node, except whether it is plain. The page gets those from the API, with a login.
//!
//! Invariants: the browser loads nothing from elsewhere and runs no script that is not listed here;
//! no other page can embed this one.

use http_body_util::{Either, Full};
use hyper::body::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, LOCATION,
};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Method, Response, StatusCode, Uri};

use super::answer::Answer;

/// What the browser may do on this page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("cache-control", "no-cache"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

/// Files by path.
macro_rules! files {
    ($($name:literal)*) => {
        [$(($name, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/page/", $name)).as_slice())),*]
    };
}

const FILES: &[(&str, &[u8])] = &files![
    "index.html"
    "style.css"
    "icon.svg"
    "add.js"
    "api.js"
    "checks.js"
    "conflicts.js"
    "create.js"
    "deploys.js"
    "diff.js"
    "element.js"
    "files.js"
    "history.js"
    "host.js"
    "join.js"
    "lines.js"
    "links.js"
    "log.js"
    "login.js"
    "main.js"
    "names.js"
    "options.js"
    "overview.js"
    "progress.js"
    "services.js"
    "sshd.js"
    "start.js"
    "state.js"
];

/// The response for a path of the page, if there is one.
#[must_use]
pub(crate) fn find(method: &Method, path: &str, is_plain: impl FnOnce() -> bool) -> Option<Answer> {
    let name = match path.strip_prefix('/')? {
        "" => "index.html",
        name => name,
    };
    let content = match FILES.iter().find(|(known, _)| *known == name)? {
        ("host.js", _) if is_plain() => b"export const isPlain = true;\n",
        (_, content) => *content,
    };
    if *method != Method::GET {
        return None;
    }
    let mut answer = Response::new(Either::Left(Full::new(Bytes::from_static(content))));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind(name)));
    for (name, value) in HEADERS {
        headers.insert(
            HeaderName::from_static(name),
            HeaderValue::from_static(value),
        );
    }
    Some(answer)
}

/// Whether a request reloads the page.
#[must_use]
pub(crate) fn is_start(uri: &Uri) -> bool {
    uri.path() == "/"
}

/// The response on a connection that was opened with an earlier certificate. The browser would load
/// the rest of the page over new connections, and reject them without asking the user.
#[must_use]
pub(crate) fn again() -> Answer {
    let mut answer = Response::new(Either::Left(Full::default()));
    *answer.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    let headers = answer.headers_mut();
    headers.insert(LOCATION, HeaderValue::from_static("/"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// The response without TLS. It leads to the page, not to the path: a program that has sent a password
/// this way must not go on as if all were well.
pub(super) fn to_https(headers: &HeaderMap) -> Answer {
    let text = Bytes::from_static(b"This port needs https://\n");
    let mut answer = Response::new(Either::Left(Full::new(text)));
    let host = headers
        .get(HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let location = host.and_then(|host| HeaderValue::try_from(format!("https://{host}/")).ok());
    *answer.status_mut() = match location {
        Some(_) => StatusCode::FOUND,
        None => StatusCode::BAD_REQUEST,
    };
    answer
        .headers_mut()
        .extend(location.map(|it| (LOCATION, it)));
    answer
}

fn kind(name: &str) -> &'static str {
    match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::collections::BTreeSet;

    #[test]
    fn page_files_are_all_served() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/page");
        let names = std::fs::read_dir(folder).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let is_served = |name: &String| kind(name) != "application/octet-stream";
        let names: BTreeSet<String> = names.filter(is_served).collect();
        let served = FILES.iter().map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(names, served);
    }

    #[test]
    fn page_has_no_foreign_or_inline_code() {
        for (name, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for refused in ["http:", "https:", "innerHTML", "style=", "onclick", "eval("] {
                assert!(!text.contains(refused), "{name}: {refused}");
            }
        }
    }

    #[test]
    fn unlisted_files_are_not_served() {
        let get = |path| find(&Method::GET, path, || false);
        assert_eq!(get("/").unwrap().headers()[CONTENT_TYPE], kind("a.html"));
        assert!(get("/main.js").is_some());
        for path in ["", "main.js", "/../Cargo.toml", "/api2/json", "//main.js"] {
            assert!(get(path).is_none(), "{path}");
        }
        assert!(find(&Method::POST, "/", || false).is_none());
    }
}
