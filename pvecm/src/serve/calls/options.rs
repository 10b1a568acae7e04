//! Reads and changes `datacenter.cfg`, the options of the whole cluster.
//!
//! A later release of Proxmox VE may have written options and properties that this program does not know. They are
//! shown, and can be changed like any text. Only a name that the file does not have either is rejected.
//!
//! Invariant: a change keeps all other lines, and the unknown properties in its own line.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value};

use super::super::answer::ApiError;
use super::super::params::Params;
use crate::cluster::datacenter::{Datacenter, NextId};
use crate::cluster::formats::settings::{self, Line};
use crate::cluster::value::boolean;
use crate::host::files::{self, PUBLIC};
use crate::host::lock::LockGuard;
use crate::host::{Host, Paths, pve};

const FILE: &str = "datacenter.cfg";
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
    /// A VMID, or the end of a range of them.
    Vmid,
    /// A network in CIDR notation.
    Network,
    /// Base64, or nothing.
    Base64,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// `a=1,b=2` with these keys; returned as written.
    Line(&'static [&'static str]),
    /// The same, returned as an object.
    Object(&'static [&'static str]),
    /// Words separated by semicolons, returned as a list.
    Words,
}

/// Of all properties, only `type` can be written without its name.
const TRANSFER: &[&str] = &["type", "network"];
const LIMITS: &[&str] = &["default", "clone", "migration", "move", "restore"];

/// The options, with the names of their properties.
const KEYS: &[(&str, Kind)] = &[
    ("bwlimit", Kind::Line(LIMITS)),
    ("consent-text", Kind::Base64),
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
    (
        "next-id",
        Kind::Object(&["lower", "upper", "unique", "enforce"]),
    ),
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
    (
        "token-policy",
        Kind::Object(&[
            "allow-extension-on-regenerate",
            "default-to-max-lifetime",
            "disallow-expiry-extension",
            "max-lifetime",
            "require-expiry",
            "require-privilege-separation",
        ]),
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

/// The properties that are not just text. Proxmox VE ignores the whole option if one of them is invalid.
const PROPERTIES: &[(&str, Kind)] = &[
    ("allow-extension-on-regenerate", Kind::Bool),
    ("allow-subdomains", Kind::Bool),
    ("case-sensitive", Kind::Bool),
    ("default-to-max-lifetime", Kind::Bool),
    ("disallow-expiry-extension", Kind::Bool),
    ("enforce", Kind::Bool),
    ("ha-auto-rebalance", Kind::Bool),
    ("ha-rebalance-on-start", Kind::Bool),
    ("lower", Kind::Vmid),
    ("max-lifetime", Kind::Count),
    ("network", Kind::Network),
    ("require-expiry", Kind::Bool),
    ("require-privilege-separation", Kind::Bool),
    ("type", Kind::OneOf(&["secure", "insecure"])),
    ("unique", Kind::Bool),
    ("upper", Kind::Vmid),
    ("user-allow-list", Kind::Words),
];

/// The content of the file.
#[derive(Debug)]
struct Config(Vec<u8>);

/// A property as it is written: its name unless that is omitted, and its value.
type Part<'a> = (Option<&'a str>, &'a str);

pub(crate) fn show(host: &Host, params: Params) -> Result<Value, ApiError> {
    params.finish()?;
    Ok(Config::read(&host.paths)?.shown().into())
}

/// Each parameter, and each name in `delete`, is an option or `OPTION.PROPERTY`.
pub(crate) fn change(host: &Host, mut params: Params) -> Result<Value, ApiError> {
    let removed = params.text("delete", VALUE_MAX).unwrap_or_default();
    let before = Config::read(&host.paths)?;
    let mut edits = Vec::new();
    for (name, _) in params.pairs() {
        if before.knows(&name)
            && let Some(value) = params.text(&name, VALUE_MAX)
        {
            if let Err(error) = before.check(&name, &value) {
                params.wrong(&name, &error);
            }
            edits.push((name, Some(value)));
        }
    }
    for name in removed
        .split([',', ';', ' ', '\0'])
        .filter(|it| !it.is_empty())
    {
        if !before.knows(name) {
            params.wrong("delete", &format!("unknown option '{name}'"));
        }
        edits.push((name.to_owned(), None));
    }
    params.finish()?;
    pve::need_quorum(&host.paths)?;
    let _lock = LockGuard::for_file(&host.paths.locks(), FILE)?;
    let mut config = Config::read(&host.paths)?;
    for (name, value) in edits {
        config.set(&name, value.as_deref());
    }
    let NextId { lower, upper, .. } = config.next_id();
    if lower >= upper {
        let text = format!(
            "next-id: upper boundary ({upper}) must be greater than lower boundary ({lower})"
        );
        return Err(ApiError::new(500, text));
    }
    files::replace(&host.paths.pve(FILE), &config.0, PUBLIC)?;
    Ok(Value::Null)
}

/// Range of VMIDs for new guests.
pub(crate) fn next_id(paths: &Paths) -> Result<NextId, ApiError> {
    Ok(Config::read(paths)?.next_id())
}

fn find(kinds: &[(&str, Kind)], name: &str) -> Option<Kind> {
    let found = kinds.iter().find(|(known, _)| *known == name);
    found.map(|(_, kind)| *kind)
}

/// The known properties of an option; none if its value is not a list of them.
fn properties(key: &str) -> &'static [&'static str] {
    match find(KEYS, key) {
        Some(Kind::Line(names) | Kind::Object(names)) => names,
        _ => &[],
    }
}

fn property_kind(key: &str, name: &str) -> Kind {
    let kind = find(PROPERTIES, name).filter(|_| properties(key).contains(&name));
    kind.unwrap_or(Kind::Text)
}

/// The name of a part in the value of an option; empty if it has none.
fn name_of<'a>(key: &str, (name, _): Part<'a>) -> &'a str {
    name.unwrap_or(if properties(key) == TRANSFER {
        "type"
    } else {
        ""
    })
}

/// Splits `OPTION.PROPERTY`.
fn split(name: &str) -> (&str, Option<&str>) {
    match name.split_once('.') {
        Some((key, property)) if !properties(key).is_empty() => (key, Some(property)),
        _ => (name, None),
    }
}

impl Kind {
    fn check(self, value: &str) -> Result<(), String> {
        let expect = |is_valid: bool, error: &str| is_valid.then_some(()).ok_or(error.to_owned());
        match self {
            Self::Text | Self::Words | Self::Line(_) | Self::Object(_) => Ok(()),
            Self::Bool => expect(boolean(value).is_some(), "type check ('boolean') failed"),
            Self::Count => expect(
                matches!(value.parse::<u64>(), Ok(1..)),
                "value must have a minimum value of 1",
            ),
            Self::Vmid => expect(
                value.parse::<u32>().is_ok(),
                "type check ('integer') failed",
            ),
            Self::Network => expect(
                value.parse::<IpNet>().is_ok(),
                "invalid format - expected a network such as '10.0.2.0/24'",
            ),
            Self::Base64 => {
                let digits = value.trim_end_matches('=');
                let is_digit = |ch: char| ch.is_ascii_alphanumeric() || "+/".contains(ch);
                expect(
                    digits.chars().all(is_digit) && value.len() - digits.len() <= 2,
                    "invalid format - expected Base64",
                )
            }
            Self::OneOf(words) if words.contains(&value) => Ok(()),
            Self::OneOf(words) => Err(format!(
                "value '{value}' does not have a value in the enumeration '{}'",
                words.join(", ")
            )),
        }
    }

    /// A value as the API returns it.
    fn shown(self, value: &str) -> Value {
        match (self, boolean(value)) {
            (Self::Bool, Some(is_on)) => u8::from(is_on).into(),
            (Self::Words, _) => value.split(';').filter(|it| !it.is_empty()).collect(),
            _ => value.into(),
        }
    }
}

impl Config {
    fn read(paths: &Paths) -> Result<Self, ApiError> {
        // Proxmox VE has an empty line after the description.
        let text = files::read(&paths.pve(FILE))?.filter(|it| !it.is_empty());
        Ok(Self(text.unwrap_or_else(|| b"\n".to_vec())))
    }

    /// The value of an option; the last one counts.
    fn value(&self, key: &str) -> Option<String> {
        let text = String::from_utf8_lossy(&self.0);
        let (_, value) = settings::all(&text).filter(|it| it.0 == key).last()?;
        Some(value.to_owned())
    }

    /// Whether this program or the file has an option or a property of this name.
    fn knows(&self, name: &str) -> bool {
        match split(name) {
            (key, None) => {
                key == DESCRIPTION || find(KEYS, key).is_some() || self.value(key).is_some()
            }
            (key, Some(property)) => {
                let value = self.value(key).unwrap_or_default();
                properties(key).contains(&property)
                    || settings::parts(&value).any(|it| it.0 == Some(property))
            }
        }
    }

    /// Checks a new value for a name that it knows.
    fn check(&self, name: &str, value: &str) -> Result<(), String> {
        if name != DESCRIPTION && value.chars().any(char::is_control) {
            return Err("invalid format - more than one line".to_owned());
        }
        match split(name) {
            (_, Some(_)) if value.trim().is_empty() || value.contains(',') => {
                Err("invalid format - expected one value".to_owned())
            }
            (key, Some(property)) => property_kind(key, property).check(value),
            (key, None) if properties(key).is_empty() => {
                find(KEYS, key).map_or(Ok(()), |kind| kind.check(value))
            }
            (key, None) => {
                let mut seen = BTreeSet::new();
                for part in settings::parts(value) {
                    let property = name_of(key, part);
                    let name = format!("{key}.{property}");
                    if !self.knows(&name) {
                        return Err(format!("invalid format - unknown '{}'", written(part)));
                    } else if !seen.insert(property) {
                        return Err(format!("invalid format - '{property}' is repeated"));
                    }
                    let checked = self.check(&name, part.1);
                    checked.map_err(|error| format!("{property}: {error}"))?;
                }
                Ok(())
            }
        }
    }

    /// Sets or removes an option or a property.
    fn set(&mut self, name: &str, value: Option<&str>) {
        if name == DESCRIPTION {
            let lines = value.unwrap_or_default().lines();
            let comments = String::from_iter(lines.map(|line| format!("#{}\n", encode(line))));
            self.0 = settings::with_description(&self.0, &comments);
            return;
        }
        let (key, property) = split(name);
        let old = self.value(key).unwrap_or_default();
        let mut parts = Vec::from_iter(settings::parts(&old));
        let value = match (key, property, value) {
            (_, Some(property), _) => {
                let place = parts.iter().position(|it| name_of(key, *it) == property);
                parts.retain(|it| name_of(key, *it) != property);
                if let Some(value) = value {
                    parts.insert(place.unwrap_or(parts.len()), (Some(property), value));
                }
                self.joined(key, &parts)
            }
            (_, None, Some(value)) if !properties(key).is_empty() => {
                let new = Vec::from_iter(settings::parts(value));
                parts.retain(|old| {
                    let name = name_of(key, *old);
                    !properties(key).contains(&name) && new.iter().all(|it| it.0 != Some(name))
                });
                self.joined(key, &[new, parts].concat())
            }
            ("mac_prefix", _, Some(prefix)) if prefix.eq_ignore_ascii_case(MAC_PREFIX) => None,
            ("console", _, Some("applet")) => Some("html5".to_owned()),
            _ => value.map(str::to_owned),
        };
        self.0 = settings::with_value(&self.0, key, value.as_deref());
    }

    /// The value of an option with these properties, if there are any. Proxmox VE needs a `type` in a transfer.
    fn joined(&self, key: &str, parts: &[Part<'_>]) -> Option<String> {
        let has_type = parts.iter().any(|it| name_of(key, *it) == "type");
        let needs_type = properties(key) == TRANSFER && !has_type;
        let old = self.old_type().filter(|_| key == "migration");
        let first = needs_type.then_some((None, old.unwrap_or("secure")));
        let all = first.into_iter().chain(parts.iter().copied());
        (!parts.is_empty()).then(|| Vec::from_iter(all.map(written)).join(","))
    }

    /// The type that the older `migration_unsecure` gives `migration` if that has none.
    fn old_type(&self) -> Option<&'static str> {
        Some(match boolean(&self.value(UNSECURE)?) {
            Some(true) => "insecure",
            _ => "secure",
        })
    }

    fn shown(&self) -> Map<String, Value> {
        let text = String::from_utf8_lossy(&self.0);
        let mut values = BTreeMap::from([("mac_prefix", MAC_PREFIX), ("migration", "")]);
        values.extend(settings::all(&text));
        let mut shown = Map::new();
        for (key, value) in values {
            let value = match find(KEYS, key).unwrap_or(Kind::Text) {
                Kind::Object(_) => self.object(key, value),
                _ if (key, value) == ("console", "applet") => Some("html5".into()),
                kind => Some(kind.shown(value)),
            };
            shown.extend(value.map(|value| (key.to_owned(), value)));
        }
        let description = settings::lines(&text).filter_map(|(line, _)| match line {
            Line::Description(it) => {
                Some(format!("{}\n", percent_decode_str(it).decode_utf8_lossy()))
            }
            _ => None,
        });
        shown.insert(
            DESCRIPTION.to_owned(),
            String::from_iter(description).into(),
        );
        shown
    }

    /// The properties of an option, if it has any; its text if one of them has no name.
    fn object(&self, key: &str, value: &str) -> Option<Value> {
        let mut object = Map::new();
        let old = self.old_type().filter(|_| key == "migration");
        for part in old
            .map(|it| (None, it))
            .into_iter()
            .chain(settings::parts(value))
        {
            match name_of(key, part) {
                "" => return Some(value.into()),
                name => object.insert(name.to_owned(), property_kind(key, name).shown(part.1)),
            };
        }
        (!object.is_empty()).then(|| object.into())
    }

    fn next_id(&self) -> NextId {
        Datacenter::parse(&String::from_utf8_lossy(&self.0)).next_id
    }
}

fn written((name, value): Part<'_>) -> String {
    name.map_or_else(|| value.to_owned(), |name| format!("{name}={value}"))
}

/// Encodes a line of the description as a comment.
fn encode(line: &str) -> String {
    const RESERVED: &AsciiSet = &CONTROLS.add(b':').add(b'%');
    utf8_percent_encode(line, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertText as _, Future, proxmox_file};

    use proptest::prelude::*;
    use serde_json::json;

    const PATH: &str = "etc/pve/datacenter.cfg";

    fn node(file: impl AsRef<[u8]>) -> TestNode {
        let node = TestNode::mounted(&[]);
        node.write(PATH, file);
        node
    }

    /// Sends parameters such as `a=1&b=c=2`.
    fn put(node: &TestNode, form: &str) -> Result<Value, ApiError> {
        let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
        let values = pairs.map(|(name, value)| (name.to_owned(), vec![value.to_owned()]));
        change(node, Params::new(values.collect()))
    }

    fn get(node: &TestNode) -> Value {
        show(node, Params::new(BTreeMap::new())).unwrap()
    }

    #[test]
    fn unknown_options_are_kept_and_shown() {
        let known = "#text\n\ncrs: ha=static\nkeyboard: de\nmigration: secure,network=10.0.0.0/8\n\
                     next-id: lower=1000,unique=1\n";
        for seed in 0..16 {
            let before = Future::new(seed).settings(known);
            let (node, unknown) = (node(&before), Future::in_settings(&before));
            for form in [
                "language=de&max_workers=4",
                "delete=keyboard",
                "description=other",
                "crs=ha=basic",
                "migration=insecure",
                "next-id.upper=5000&delete=migration.network",
            ] {
                put(&node, form).unwrap();
                let after = node.read(PATH);
                assert_eq!(Future::in_settings(&after), unknown, "{seed}: {form}");
                after.assert_contains("\nnext-id: lower=1000,unique=1,");
            }
            let shown = get(&node);
            for (key, part) in unknown {
                match part.split_once('=').filter(|_| !key.contains("future")) {
                    Some((name, value)) => assert_eq!(shown[key][name], value),
                    None => assert_eq!(shown[key], part),
                }
            }
        }
    }

    #[test]
    fn options_are_shown_as_in_proxmox() {
        let text = "#first%3A line\n#second\n\nmigration: secure,network=10.0.0.0/24\nnext-id: \
                    lower=200,unique=Yes\nregistered-tags: a;b\nconsole: applet\nother: kept\n\
                    user-tag-access: user-allow=list,user-allow-list=x;y\ncrs:\nha: later\n\
                    token-policy: max-lifetime=60,require-expiry=off\n";
        let wanted = json!({
            "description": "first: line\nsecond\n",
            "mac_prefix": "BC:24:11",
            "migration": {"type": "secure", "network": "10.0.0.0/24"},
            "next-id": {"lower": "200", "unique": 1},
            "registered-tags": ["a", "b"],
            "console": "html5",
            "other": "kept",
            "ha": "later",
            "token-policy": {"max-lifetime": "60", "require-expiry": 0},
            "user-tag-access": {"user-allow": "list", "user-allow-list": ["x", "y"]},
        });
        assert_eq!(get(&node(text)), wanted);
    }

    #[test]
    fn saved_file_is_that_of_proxmox_ve() {
        let (saved, node) = (proxmox_file("tree/datacenter.cfg"), node(""));
        for (key, value) in Vec::from_iter(settings::all(&saved)).into_iter().rev() {
            put(&node, &format!("{key}={value}")).unwrap();
        }
        let description = get(&self::node(&saved))["description"].clone();
        let defaults = "mac_prefix=bc:24:11&ha=";
        put(
            &node,
            &format!("{defaults}&description={}", description.as_str().unwrap()),
        )
        .unwrap();
        assert_eq!(node.read(PATH), saved);
    }

    #[test]
    fn edit_changes_only_what_it_names() {
        let old = "next-id: lower=1000,later=a,unique=1\n";
        for (form, wanted) in [
            ("next-id.lower=200", "next-id: lower=200,later=a,unique=1\n"),
            ("next-id.later=b", "next-id: lower=1000,later=b,unique=1\n"),
            ("next-id=lower=200", "next-id: lower=200,later=a\n"),
            (
                "next-id=later=b, enforce=on",
                "next-id: later=b,enforce=on\n",
            ),
            (
                "delete=next-id.later,next-id.upper",
                "next-id: lower=1000,unique=1\n",
            ),
            ("delete=next-id.later,next-id.lower,next-id.unique", ""),
            ("delete=next-id&console=applet", "console: html5\n"),
        ] {
            let node = node(old);
            put(&node, form).unwrap();
            assert_eq!(node.read(PATH), wanted, "{form}");
        }
    }

    #[test]
    fn old_option_gives_migration_its_type() {
        let shown = |text| get(&node(text))["migration"].clone();
        assert_eq!(shown("migration_unsecure: 1"), json!({"type": "insecure"}));
        assert_eq!(
            shown("migration_unsecure: 1\nmigration: network=10.0.0.0/8"),
            json!({"type": "insecure", "network": "10.0.0.0/8"})
        );
        let both = shown("migration_unsecure: 1\nmigration: secure");
        assert_eq!(both, json!({"type": "secure"}));
        for (old, kind) in [("migration_unsecure: On\n", "insecure"), ("", "secure")] {
            let node = node(old);
            put(
                &node,
                "migration.network=10.0.0.0/8&delete=migration_unsecure",
            )
            .unwrap();
            node.read(PATH)
                .trim_start()
                .assert_is(&format!("migration: {kind},network=10.0.0.0/8\n"));
        }
    }

    #[test]
    fn values_are_checked() {
        let status = |form| put(&node("later: a\n"), form).map_or_else(|it| it.status, |_| 200);
        for form in [
            "max_workers=4&fencing=both&later=b",
            "delete=later",
            "migration=insecure,network=10.0.0.0/8&migration_unsecure=no",
            "next-id=lower=999999,unique=ON,enforce=false",
            "token-policy=max-lifetime=1,require-expiry=true",
            "consent-text=YQ==",
            "consent-text=",
        ] {
            assert_eq!(status(form), 200, "{form}");
        }
        for form in [
            "max_workers=0",
            "fencing=none",
            "keyboard=de\nha: x",
            "later=b\nha: x",
            "other=a",
            "keyboard.a=b",
            "delete=next-id.other",
            "migration=encrypted",
            "migration=secure,speed=1",
            "migration=secure,network=10.0.0",
            "next-id=200",
            "next-id=lower=a",
            "next-id=unique=2",
            "next-id=lower=200,lower=300",
            "u2f.appid=a,origin=b",
            "u2f=appid=",
            "token-policy.max-lifetime=0",
            "consent-text=a b",
            "consent-text=a===",
        ] {
            assert_eq!(status(form), 400, "{form}");
        }
    }

    #[test]
    fn empty_range_stops_every_save() {
        for range in ["lower=200,upper=200", "lower=1000000", "upper=100"] {
            let node = node(format!("next-id: {range}\n"));
            let failure = put(&node, "keyboard=de").unwrap_err();
            failure
                .message
                .assert_contains("must be greater than lower boundary");
            put(&node, "next-id.upper=1000001").unwrap();
        }
    }

    proptest! {
        #[test]
        fn description_round_trip(lines in proptest::collection::vec("[^\\n\\r]{0,30}", 0..4)) {
            let description: String = lines.iter().map(|line| format!("{line}\n")).collect();
            let mut config = Config(b"#old\n".to_vec());
            config.set(DESCRIPTION, Some(&description));
            prop_assert_eq!(&config.shown()[DESCRIPTION], &description);
        }
    }

    #[test]
    fn description_keeps_its_stored_escapes() {
        assert_eq!(encode("a: 5% #~\t\x7fä"), "a%3A 5%25 #~%09%7F%C3%A4");
    }
}
