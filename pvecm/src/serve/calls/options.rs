//! Reads and changes `datacenter.cfg`, the options of the whole cluster.
//!
//! Invariant: a change keeps all other lines, including unknown keys.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value};

use super::super::answer::ApiError;
use super::super::params::Params;
use crate::cluster::datacenter::{Datacenter, NextId};
use crate::cluster::formats::settings::{self, Line};
use crate::host::files::{self, PUBLIC};
use crate::host::lock::LockGuard;
use crate::host::{Host, Paths, pve};

/// Default prefix for MAC addresses of guests, which is not written to the file.
const MAC_PREFIX: &str = "BC:24:11";
/// Maximum length of a value.
const VALUE_MAX: usize = 64 * 1024;
/// This option is stored as comments.
const DESCRIPTION: &str = "description";
/// The old spelling of `migration: insecure`.
const UNSECURE: &str = "migration_unsecure";

/// Type of a value.
#[derive(Clone, Copy)]
enum Kind {
    /// Any line of text.
    Text,
    /// A boolean.
    Bool,
    /// An integer of at least 1.
    Count,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// `a=1,b=2` with these keys, where the name of the first can be omitted; returned as written.
    Line(&'static [&'static str]),
    /// The same, returned as an object.
    Object(&'static [&'static str]),
    /// Words separated by semicolons, returned as a list.
    Words,
}

const TRANSFER: &[&str] = &["type", "network"];
const LIMITS: &[&str] = &["default", "clone", "migration", "move", "restore"];

const KEYS: &[(&str, Kind)] = &[
    ("bwlimit", Kind::Line(LIMITS)),
    ("consent-text", Kind::Text),
    (
        "console",
        Kind::OneOf(&["applet", "vv", "html5", "xtermjs"]),
    ),
    (
        "crs",
        Kind::Object(&[
            "ha",
            "ha-rebalance-on-start",
            "ha-auto-rebalance",
            "ha-auto-rebalance-threshold",
            "ha-auto-rebalance-method",
            "ha-auto-rebalance-hold-duration",
            "ha-auto-rebalance-margin",
        ]),
    ),
    ("email_from", Kind::Text),
    ("fencing", Kind::OneOf(&["watchdog", "hardware", "both"])),
    ("ha", Kind::Object(&["shutdown_policy"])),
    ("http_proxy", Kind::Text),
    ("keyboard", Kind::Text),
    ("language", Kind::Text),
    ("location", Kind::Line(&["latitude", "longitude", "name"])),
    ("mac_prefix", Kind::Text),
    ("max_workers", Kind::Count),
    ("migration", Kind::Object(TRANSFER)),
    (UNSECURE, Kind::Bool),
    ("next-id", Kind::Object(&["lower", "upper"])),
    (
        "notify",
        Kind::Object(&[
            "package-updates",
            "target-package-updates",
            "fencing",
            "target-fencing",
            "replication",
            "target-replication",
        ]),
    ),
    ("registered-tags", Kind::Words),
    ("replication", Kind::Object(TRANSFER)),
    (
        "tag-style",
        Kind::Object(&["shape", "color-map", "ordering", "case-sensitive"]),
    ),
    ("u2f", Kind::Object(&["appid", "origin"])),
    (
        "user-tag-access",
        Kind::Object(&["user-allow", "user-allow-list"]),
    ),
    (
        "webauthn",
        Kind::Object(&["rp", "origin", "id", "allow-subdomains"]),
    ),
];

/// The parsed file: the comments as one text, and the values by key.
#[derive(Debug, Default, PartialEq, Eq)]
struct Config {
    description: String,
    values: BTreeMap<String, String>,
    /// The lines that are neither.
    ignored: String,
}

pub(crate) fn show(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(Config::read(&host.paths)?.shown().into())
}

pub(crate) fn change(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let removed = params.text("delete", VALUE_MAX).unwrap_or_default();
    let description = params.text(DESCRIPTION, VALUE_MAX);
    let mut changed = BTreeMap::new();
    for (key, kind) in KEYS {
        if let Some(value) = params.text(key, VALUE_MAX) {
            let checked = kind.check(&value);
            if let Err(error) = checked.and_then(|()| check_transfer(key, &value)) {
                params.wrong(key, &error);
            }
            changed.insert((*key).to_owned(), value);
        }
    }
    let removed = removed.split([',', ';', ' ', '\0']);
    let removed: Vec<&str> = removed.filter(|key| !key.is_empty()).collect();
    let is_known = |key: &str| key == DESCRIPTION || kind(key).is_some();
    if let Some(unknown) = removed.iter().find(|key| !is_known(key)) {
        params.wrong("delete", &format!("unknown option '{unknown}'"));
    }
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let _lock = LockGuard::take(&host.paths.locks(), "file-datacenter_cfg")?;
    let mut config = Config::read(&host.paths)?;
    config.values.extend(changed);
    if let Some(description) = description {
        config.description = description;
    }
    for key in removed {
        config.values.remove(key);
        if key == DESCRIPTION {
            config.description.clear();
        }
    }
    let NextId { lower, upper } = config.next_id();
    if lower > upper {
        let text = format!("lower ({lower}) <= upper ({upper}) boundary rule broken");
        return Err(ApiError::new(500, text));
    }
    let path = host.paths.pve("datacenter.cfg");
    files::replace(&path, config.text().as_bytes(), PUBLIC)?;
    Ok(Value::Null)
}

/// Range of VMIDs for new guests.
pub(crate) fn next_id(paths: &Paths) -> Result<NextId, ApiError> {
    Ok(Config::read(paths)?.next_id())
}

/// Checks how guests are transferred, as the commands that use it do.
fn check_transfer(key: &str, value: &str) -> Result<(), String> {
    if !["migration", "replication"].contains(&key) {
        return Ok(());
    }
    let parsed = Datacenter::parse(&format!("{key}: {value}"));
    if parsed.warnings.is_empty() {
        return Ok(());
    }
    let text = "invalid format - expected 'secure' or 'insecure', and a network such as \
                'network=10.0.2.0/24'";
    Err(text.to_owned())
}

fn kind(key: &str) -> Option<Kind> {
    let found = KEYS.iter().find(|(name, _)| *name == key);
    found.map(|(_, kind)| *kind)
}

impl Kind {
    fn check(self, value: &str) -> Result<(), String> {
        if value.chars().any(char::is_control) {
            return Err("invalid format - more than one line".to_owned());
        }
        match self {
            Self::Text | Self::Words => Ok(()),
            Self::Bool => match value {
                "0" | "1" => Ok(()),
                _ => Err("type check ('boolean') failed".to_owned()),
            },
            Self::Count => match value.parse::<u32>() {
                Ok(1..) => Ok(()),
                _ => Err("value must have a minimum value of 1".to_owned()),
            },
            Self::OneOf(words) if words.contains(&value) => Ok(()),
            Self::OneOf(words) => Err(format!(
                "value '{value}' does not have a value in the enumeration '{}'",
                words.join(", ")
            )),
            Self::Line(keys) | Self::Object(keys) => match properties(value, keys) {
                Ok(_) => Ok(()),
                Err(part) => Err(format!("invalid format - unknown '{part}'")),
            },
        }
    }
}

/// Splits a value into its properties; returns the faulty part if a key is unknown.
fn properties<'a>(value: &'a str, keys: &[&'a str]) -> Result<BTreeMap<&'a str, &'a str>, &'a str> {
    let mut parts = BTreeMap::new();
    for part in value.split(',').filter(|part| !part.is_empty()) {
        let (key, value) = match part.split_once('=') {
            Some(pair) => pair,
            None => (*keys.first().ok_or(part)?, part),
        };
        if !keys.contains(&key) {
            return Err(part);
        }
        parts.insert(key, value);
    }
    Ok(parts)
}

impl Config {
    fn read(paths: &Paths) -> Result<Self, ApiError> {
        let text = files::read(&paths.pve("datacenter.cfg"))?.unwrap_or_default();
        Ok(Self::parse(&String::from_utf8_lossy(&text)))
    }

    fn parse(text: &str) -> Self {
        let mut config = Self::default();
        for (line, text) in settings::lines(text) {
            match line {
                Line::Description(comment) => {
                    config.description += &percent_decode_str(comment).decode_utf8_lossy();
                    config.description.push('\n');
                }
                Line::Setting(key, value) => {
                    config.values.insert(key.to_owned(), value.to_owned());
                }
                Line::Comment | Line::Heading | Line::Invalid => {
                    config.ignored.extend([text, "\n"])
                }
            }
        }
        config
    }

    /// `migration`, with the type that the older `migration_unsecure` gives it if it has none.
    fn migration(&self) -> Option<String> {
        let written = self.values.get("migration");
        let Some(old) = self.values.get(UNSECURE) else {
            return written.cloned();
        };
        let written = written.map_or("", String::as_str);
        if properties(written, TRANSFER).is_ok_and(|parts| parts.contains_key("type")) {
            return Some(written.to_owned());
        }
        Some(match ["1", "on", "yes", "true"].contains(&old.as_str()) {
            true => format!("insecure,{written}"),
            false => format!("secure,{written}"),
        })
    }

    fn text(&self) -> String {
        let comments = self.description.lines();
        let comments = comments.map(|line| format!("#{}\n", encode(line)));
        let mut text: String = comments.collect();
        text.push('\n');
        for (key, value) in &self.values {
            let value = match (key.as_str(), value.as_str()) {
                ("mac_prefix", prefix) if prefix.eq_ignore_ascii_case(MAC_PREFIX) => continue,
                ("crs", "") => continue,
                ("console", "applet") => "html5",
                (_, value) => value,
            };
            text += &format!("{key}: {value}\n");
        }
        text + &self.ignored
    }

    fn shown(&self) -> Map<String, Value> {
        let mut shown = Map::new();
        shown.insert(DESCRIPTION.to_owned(), self.description.as_str().into());
        shown.insert("mac_prefix".to_owned(), MAC_PREFIX.into());
        let mut values = self.values.clone();
        values.extend(
            self.migration()
                .map(|value| ("migration".to_owned(), value)),
        );
        for (key, value) in &values {
            let value = match kind(key) {
                None => continue,
                Some(Kind::Object(keys)) => match properties(value, keys) {
                    Ok(parts) if !parts.is_empty() => object(&parts),
                    _ => continue,
                },
                Some(Kind::Words) => words(value),
                Some(_) if key == "console" && value == "applet" => "html5".into(),
                Some(_) => value.as_str().into(),
            };
            shown.insert(key.clone(), value);
        }
        shown
    }

    fn next_id(&self) -> NextId {
        Datacenter::parse(&self.text()).next_id
    }
}

fn object(parts: &BTreeMap<&str, &str>) -> Value {
    let part = |(key, value): (&&str, &&str)| {
        let value = match *key {
            "user-allow-list" => words(value),
            _ => (*value).into(),
        };
        ((*key).to_owned(), value)
    };
    Value::Object(parts.iter().map(part).collect())
}

fn words(value: &str) -> Value {
    let words = value.split(';').filter(|word| !word.is_empty());
    words.collect()
}

/// Encodes a line of the description as a comment.
fn encode(line: &str) -> String {
    const RESERVED: &AsciiSet = &CONTROLS.add(b':').add(b'%');
    utf8_percent_encode(line, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{AssertText as _, proxmox_file};

    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn options_are_shown_as_in_proxmox() {
        let text = "#first%3A line\n#second\n\nmigration: secure,network=10.0.0.0/24\nnext-id: \
                    lower=200,upper=300\nregistered-tags: a;b\nconsole: applet\nother: kept\n\
                    user-tag-access: user-allow=list,user-allow-list=x;y\ncrs:\n";
        let config = Config::parse(text);
        let wanted = json!({
            "description": "first: line\nsecond\n",
            "mac_prefix": "BC:24:11",
            "migration": {"type": "secure", "network": "10.0.0.0/24"},
            "next-id": {"lower": "200", "upper": "300"},
            "registered-tags": ["a", "b"],
            "console": "html5",
            "user-tag-access": {"user-allow": "list", "user-allow-list": ["x", "y"]},
        });
        assert_eq!(Value::Object(config.shown()), wanted);
        let (lower, upper) = (200, 300);
        assert_eq!(config.next_id(), NextId { lower, upper });
        let written = config.text();
        assert!(written.starts_with("#first%3A line\n#second\n\nconsole: html5\n"));
        written.assert_contains("\nother: kept\n");
        written.assert_lacks("crs");
        assert_eq!(Config::default().text(), "\n");
    }

    #[test]
    fn saved_file_is_that_of_proxmox_ve() {
        let saved = proxmox_file("tree/datacenter.cfg");
        assert_eq!(Config::parse(&saved).text(), saved);
        let edited = Config::parse(&proxmox_file("edited/datacenter.cfg"));
        assert_eq!(edited.description, "");
        edited.text().assert_ends_with("\n  # next-id: lower=900\n");
    }

    #[test]
    fn old_option_gives_migration_its_type() {
        let shown = |text| Config::parse(text).shown()["migration"].clone();
        assert_eq!(shown("migration_unsecure: 1"), json!({"type": "insecure"}));
        assert_eq!(
            shown("migration_unsecure: 1\nmigration: network=10.0.0.0/8"),
            json!({"type": "insecure", "network": "10.0.0.0/8"})
        );
        let both = shown("migration_unsecure: 1\nmigration: secure");
        assert_eq!(both, json!({"type": "secure"}));
    }

    #[test]
    fn values_are_checked() {
        let check = |key: &str, value: &str| kind(key).unwrap().check(value);
        assert!(check("max_workers", "4").is_ok());
        assert!(check("max_workers", "0").is_err());
        assert!(check("fencing", "both").is_ok());
        assert!(check("fencing", "none").is_err());
        assert!(check("migration", "insecure,network=10.0.0.0/8").is_ok());
        assert!(check("migration", "secure,speed=1").is_err());
        assert!(check("keyboard", "de\nha: x").is_err());
        for (value, is_good) in [
            ("type=secure,network=10.0.0.0/8", true),
            ("encrypted", false),
            ("secure,network=10.0.0", false),
        ] {
            assert_eq!(check_transfer("migration", value).is_ok(), is_good);
        }
    }

    proptest! {
        #[test]
        fn description_round_trip(lines in proptest::collection::vec("[^\\n\\r]{0,30}", 0..4)) {
            let description: String = lines.iter().map(|line| format!("{line}\n")).collect();
            let config = Config { description, ..Config::default() };
            prop_assert_eq!(Config::parse(&config.text()), config);
        }
    }

    #[test]
    fn description_keeps_its_stored_escapes() {
        assert_eq!(encode("a: 5% #~\t\x7fä"), "a%3A 5%25 #~%09%7F%C3%A4");
    }
}
