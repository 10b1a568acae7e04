//! API responses: `{"data": ...}`, and errors in the format of Proxmox VE.
//!
//! The text of an error is in the reason phrase, where Proxmox VE clients look for it, and in the
//! body.

use std::collections::BTreeMap;

use http_body_util::{Either, Full};
use hyper::body::Bytes;
use hyper::ext::ReasonPhrase;
use hyper::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue, PRAGMA, SERVER};
use hyper::{Response, StatusCode};
use serde_json::{Map, Value};

use super::pieces::Pieces;
use crate::error::CommandError;

/// Maximum length of a reason phrase.
const REASON_MAX: usize = 512;

/// An HTTP response.
pub(crate) type Answer = Response<Either<Full<Bytes>, Pieces>>;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    /// HTTP status.
    pub status: u16,
    /// What went wrong.
    pub message: String,
    /// Errors by parameter, and other details.
    pub errors: BTreeMap<String, String>,
}

impl ApiError {
    /// An error with this message.
    pub(crate) fn new(status: u16, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            errors: BTreeMap::new(),
        }
    }

    /// An error for one invalid parameter.
    pub(crate) fn parameter(name: &str, error: impl Into<String>) -> Self {
        Self::parameters([(name.to_owned(), error.into())].into())
    }

    /// An error for invalid parameters.
    #[must_use]
    pub(crate) fn parameters(errors: BTreeMap<String, String>) -> Self {
        Self {
            errors,
            ..Self::new(400, "Parameter verification failed.")
        }
    }

    /// Converts the error to a response.
    #[must_use]
    pub(crate) fn answer(&self) -> Answer {
        let mut body = Map::new();
        body.insert("data".to_owned(), Value::Null);
        body.insert("message".to_owned(), format!("{}\n", self.message).into());
        if !self.errors.is_empty() {
            let errors = self.errors.iter();
            let errors = errors.map(|(name, text)| (name.clone(), text.as_str().into()));
            body.insert("errors".to_owned(), Value::Object(errors.collect()));
        }
        let status = StatusCode::from_u16(self.status);
        let mut answer = answer(
            status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            &Value::Object(body),
        );
        if let Ok(reason) = ReasonPhrase::try_from(reason(&self.message)) {
            answer.extensions_mut().insert(reason);
        }
        answer
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
        answer
    }
}

impl From<CommandError> for ApiError {
    fn from(failure: CommandError) -> Self {
        Self {
            errors: failure.fields().iter().cloned().collect(),
            ..Self::new(500, failure.text())
        }
    }
}

/// A response with data.
#[must_use]
pub(crate) fn data(data: Value) -> Answer {
    let body: Map<String, Value> = [("data".to_owned(), data)].into_iter().collect();
    answer(StatusCode::OK, &Value::Object(body))
}

fn answer(status: StatusCode, body: &Value) -> Answer {
    let mut answer = json(Either::Left(Full::new(Bytes::from(body.to_string()))));
    *answer.status_mut() = status;
    answer
}

/// A response with a JSON body.
#[must_use]
pub(crate) fn json(text: Either<Full<Bytes>, Pieces>) -> Answer {
    let mut answer = Response::new(text);
    let fixed = [
        (CONTENT_TYPE, "application/json;charset=UTF-8"),
        (CACHE_CONTROL, "max-age=0"),
        (PRAGMA, "no-cache"),
        (SERVER, "pve-api-daemon/3.0"),
    ];
    for (name, value) in fixed {
        answer
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    answer
}

/// The first line of a text, without characters that a status line cannot contain.
fn reason(message: &str) -> Vec<u8> {
    let line = message.lines().next().unwrap_or_default().bytes();
    let line = line.map(|byte| match byte {
        b' '..=b'~' | 0x80.. => byte,
        _ => b'?',
    });
    line.take(REASON_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    use http_body_util::BodyExt as _;

    fn body(answer: Answer) -> Value {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let body = runtime.unwrap().block_on(answer.into_body().collect());
        serde_json::from_slice(&body.unwrap().to_bytes()).unwrap()
    }

    #[test]
    fn errors_are_in_status_line_and_body() {
        let answer = ApiError::parameter("vmid", "VM 100 already exists").answer();
        assert_eq!(answer.status(), 400);
        let reason = answer.extensions().get::<ReasonPhrase>().unwrap();
        assert_eq!(reason.as_bytes(), b"Parameter verification failed.");
        let wanted = serde_json::json!({
            "data": null,
            "message": "Parameter verification failed.\n",
            "errors": {"vmid": "VM 100 already exists"},
        });
        assert_eq!(body(answer), wanted);
    }

    #[test]
    fn status_line_has_no_line_break() {
        let answer = ApiError::new(500, "one\r\nSet-Cookie: x\u{7f}").answer();
        let told = answer.extensions().get::<ReasonPhrase>().unwrap();
        assert_eq!(told.as_bytes(), b"one");
        assert_eq!(reason("a\u{7f}\tb"), b"a??b");
        assert_eq!(reason(&"x".repeat(1000)).len(), REASON_MAX);
    }
}
