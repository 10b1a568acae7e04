//! Entry points to the parsers, for the fuzz targets in `tests/fuzz`.
//!
//! Each takes any bytes, panics if something is wrong, and returns a summary of the outcome.

#![expect(clippy::missing_panics_doc, reason = "the module says it for all")]

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hyper::header::{AUTHORIZATION, COOKIE, HeaderValue};
use hyper::{HeaderMap, Method};

use crate::cli;
use crate::cluster::conf::ClusterConf;
use crate::cluster::datacenter::Datacenter;
use crate::cluster::renumbering::Move;
use crate::cluster::value::{ClusterName, Fingerprint, Link, NodeName};
use crate::cluster::version::Version;
use crate::host::keys::ssh::{hosts, keys, sshd};
use crate::host::keys::token::{JoinToken, PREFIX};
use crate::host::remote::info::JoinInfo;
use crate::host::task::Upid;
use crate::serve::auth::SentCredentials;
use crate::serve::form::{Values, decode_form, decode_json};
use crate::serve::params::Params;
use crate::serve::routes;

/// Whether the text is a `T`; if so, it must be the same after printing and parsing it again.
fn round_trip<T: FromStr + Display + Debug + PartialEq>(text: &str) -> bool {
    let parsed = text.parse::<T>().ok();
    let again = parsed.as_ref().and_then(|it| it.to_string().parse().ok());
    assert_eq!(parsed, again);
    parsed.is_some()
}

/// Values that users type or paste. Tokens and join information are also tried as their JSON.
pub fn values(input: &[u8]) -> impl Debug + use<> {
    let text = String::from_utf8_lossy(input);
    let tokens = [
        text.to_string(),
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(input)),
    ];
    let tokens = tokens.map(|text| {
        let token = text.parse::<JoinToken>();
        token.map(|token| assert_eq!(token.text().parse(), Ok(token)))
    });
    let infos = [text.to_string(), STANDARD.encode(input)].map(|it| it.parse::<JoinInfo>().err());
    let plain = [
        round_trip::<NodeName>(&text),
        round_trip::<ClusterName>(&text),
        round_trip::<Link>(&text),
        round_trip::<Fingerprint>(&text),
        round_trip::<Upid>(&text),
        text.parse::<Move>().is_ok(),
        Version::of_program(&text).is_some(),
        Version::of_original(&text).is_some(),
    ];
    (tokens, infos, plain)
}

/// A command line, whose words are separated by blanks.
pub fn command_line(input: &[u8]) -> impl Debug + use<> {
    let text = String::from_utf8_lossy(input);
    let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
    cli::parse(&words).map(drop).map_err(|stop| stop.code)
}

/// Each part of a request to the API: path, credentials, and parameters as a form and as JSON.
pub fn request(input: &[u8]) -> impl Debug + use<> {
    let path = String::from_utf8_lossy(input);
    let calls = [Method::GET, Method::POST].map(|it| routes::find(&it, &path).is_some());
    let tickets = [COOKIE, AUTHORIZATION].map(|name| {
        let headers = HeaderMap::from_iter([(name, HeaderValue::from_bytes(input).ok()?)]);
        SentCredentials::from_headers(&headers).digest().map(drop)
    });
    let parameters = [decode_form, decode_json].map(|decode| {
        let mut values = Values::new();
        decode(input, &mut values).ok()?;
        let mut params = Params::new(values);
        let votes = params.integer("votes", 0..=9);
        let read = (params.boolean("force"), params.links().given().len());
        Some((votes, read, params.finish().is_ok()))
    });
    (calls, tickets, parameters)
}

/// `corosync.conf`: a node that is added is read back, and the others stay as they are.
pub fn cluster_conf(input: &[u8]) -> impl Debug + use<> {
    ClusterConf::parse(input).map(|mut conf| {
        let (name, before) = ("fuzzed", conf.nodes());
        let links = BTreeMap::from([(0, "10.0.0.9".to_owned())]);
        conf.put_node(&name.parse().expect("a valid name"), 9, 1, &links);
        let mut after = ClusterConf::parse(&conf.text())
            .expect("a valid text")
            .nodes();
        assert_eq!(after.pop().expect("the new node").name, name);
        assert_eq!(after, before);
        (after.len(), conf.device_risk().is_some(), conf.links())
    })
}

/// Other files that administrators edit: `datacenter.cfg`, and the keys, known hosts and settings of SSH.
pub fn settings(input: &[u8]) -> impl Debug + use<> {
    let warnings = Datacenter::parse(&String::from_utf8_lossy(input)).warnings;
    let keys = keys::entries(input).map(|entry| entry.key.fingerprint().len());
    let without = |text: &[u8]| hosts::without(text, &["n1".to_owned()], |_| true);
    let known = without(input);
    assert_eq!(without(&known), known, "the name was not removed");
    let permitted = sshd::permitted(input);
    assert_eq!(permitted.as_deref().and_then(sshd::permitted), None);
    (warnings, keys.sum::<usize>(), permitted.is_some())
}
