//! SHELL: resolves node names.
//!
//! After a power failure the name server often starts later than the nodes; it may even be a guest
//! of their cluster. So a name that cannot be resolved yet is not an error: the daemon continues
//! without its address, or with the last known one, and retries.
//!
//! | resolver result | at startup | in a reload or test |
//! |---|---|---|
//! | timeout or temporary failure | retried | retried |
//! | no such name (also the answer of other name servers to local names) | retried | error, unless the name is already in use |
//! | no such name, and the text cannot be a host name | error | error |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corosync_os::clock;
use corosync_os::locks::Unpoisoned as _;
use nix::sys::signal::SigSet;

use crate::config::{Config, Host, Keys, short};
use crate::host::ThisHost;

/// Timeout for resolving all names together.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent lookups.
const THREADS: usize = 32;
/// The resolver's message for `EAI_AGAIN`: no name server answered.
const TRY_AGAIN: &str = "Temporary failure in name resolution";

const NO_ANSWER: &str = "no answer from a name server";
const NOT_FOUND: &str = "the name server does not know it";

/// Addresses by name.
pub type Addresses = BTreeMap<String, Vec<IpAddr>>;

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Answer {
    Found(Vec<IpAddr>),
    /// No such name.
    NotFound,
    /// Temporarily unknown.
    Silence,
}

/// Which names are retried although the resolver reports that they do not exist.
#[derive(Clone, Debug)]
enum Awaited {
    All,
    These(BTreeSet<String>),
}

/// This machine, with the names of a configuration resolved.
#[derive(Clone, Debug)]
pub struct Names {
    answers: BTreeMap<String, Answer>,
    /// Used for names without an answer.
    known: Addresses,
    awaited: Awaited,
    /// All nodes run Corosync.
    pub is_corosync: bool,
}

impl Names {
    /// For startup: `known` contains the addresses from the daemon's last run.
    #[must_use]
    pub fn for_start(keys: &Keys, known: Addresses) -> Self {
        Self::new(keys, known, Awaited::All)
    }

    /// For checking a configuration.
    #[must_use]
    pub fn for_test(keys: &Keys) -> Self {
        Self::new(keys, Addresses::new(), Awaited::These(BTreeSet::new()))
    }

    /// For a reload: names already in use keep their addresses if there is no answer.
    #[must_use]
    pub fn for_reload(keys: &Keys, running: &Config) -> Self {
        let unresolved = running.unresolved().map(str::to_owned).collect();
        Self::new(keys, known(running), Awaited::These(unresolved))
    }

    fn new(keys: &Keys, known: Addresses, awaited: Awaited) -> Self {
        let values = |suffix| {
            let of_nodes = keys.with_prefix("nodelist.node.");
            let found = of_nodes.filter(move |(key, _)| key.ends_with(suffix));
            found.map(|(_, entry)| entry.value.to_text())
        };
        let mut names: BTreeSet<String> = values("_addr").collect();
        // Only needed to find this node if none has its name.
        let own = ThisHost.name();
        let is_own = |name: String| short(&name) == short(&own);
        if !values(".name").any(is_own) {
            names.extend(values(".name"));
        }
        Self {
            answers: ask(names, LOOKUP_TIMEOUT, look_up),
            known,
            awaited,
            is_corosync: false,
        }
    }

    /// Whether any name is unresolved but may get an address later.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_incomplete(&self) -> bool {
        let mut names = self.answers.keys();
        names.any(|name| self.unresolved(name).is_some())
    }

    /// Names that keep their last known addresses for lack of an answer.
    #[must_use]
    pub fn remembered(&self) -> Addresses {
        let has_answer = |answer: &Answer| matches!(answer, Answer::Found(_));
        let open = self
            .answers
            .iter()
            .filter(|(_, answer)| !has_answer(answer));
        let known = open.filter_map(|(name, _)| self.known.get_key_value(name));
        known
            .map(|(name, addresses)| (name.clone(), addresses.clone()))
            .collect()
    }
}

impl Host for Names {
    fn name(&self) -> String {
        ThisHost.name()
    }

    fn has_corosync_lite(&self) -> bool {
        !self.is_corosync
    }

    fn addresses(&self) -> Vec<IpAddr> {
        ThisHost.addresses()
    }

    fn name_of(&self, address: IpAddr) -> Option<String> {
        ThisHost.name_of(address)
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        match (self.answers.get(name), self.known.get(name)) {
            (Some(Answer::Found(addresses)), _) | (_, Some(addresses)) => addresses.clone(),
            _ => name.parse().into_iter().collect(),
        }
    }

    fn unresolved(&self, name: &str) -> Option<&'static str> {
        let is_awaited = match &self.awaited {
            Awaited::All => true,
            Awaited::These(names) => names.contains(name),
        };
        let cause = match self.answers.get(name)? {
            Answer::Found(_) => return None,
            Answer::NotFound if !is_awaited => return None,
            Answer::NotFound => NOT_FOUND,
            Answer::Silence => NO_ANSWER,
        };
        is_name(name).then_some(cause)
    }

    fn user_id(&self, name: &str) -> Option<u32> {
        ThisHost.user_id(name)
    }

    fn group_id(&self, name: &str) -> Option<u32> {
        ThisHost.group_id(name)
    }

    fn read_key(&self, path: &str) -> Result<Vec<u8>, String> {
        ThisHost.read_key(path)
    }
}

/// The addresses of the configuration's names, without literal addresses.
#[must_use]
pub fn known(config: &Config) -> Addresses {
    let all = config.node_names().into_iter();
    let names = all.filter(|(name, _)| name.parse::<IpAddr>().is_err());
    names
        .filter_map(|(name, address)| Some((name, vec![address?])))
        .collect()
}

/// Looks up names again. Those without an answer are missing from the result.
#[must_use]
pub fn find(names: BTreeSet<String>) -> Addresses {
    let answers = ask(names, LOOKUP_TIMEOUT * 4, look_up);
    let found = answers
        .into_iter()
        .filter_map(|(name, answer)| match answer {
            Answer::Found(addresses) => Some((name, addresses)),
            _ => None,
        });
    found.collect()
}

/// Whether the text can be a host name: no label is empty or too long, all characters are valid,
/// and it is not a mistyped address.
fn is_name(text: &str) -> bool {
    let text = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..64).contains(&label.len()) && label.bytes().all(is_fit) && !label.starts_with('-')
    };
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    let last = text.rsplit('.').next().unwrap_or_default();
    text.len() < 254 && text.split('.').all(is_label) && !is_number(last)
}

fn look_up(name: &str) -> Answer {
    match (name, 0).to_socket_addrs() {
        Ok(found) => Answer::Found(found.map(|address| address.ip()).collect()),
        Err(error) => answer_of(&error),
    }
}

fn answer_of(error: &io::Error) -> Answer {
    if error.raw_os_error().is_some() || error.to_string().contains(TRY_AGAIN) {
        Answer::Silence
    } else {
        Answer::NotFound
    }
}

/// Looks up all names concurrently, for at most `timeout`.
fn ask(
    names: BTreeSet<String>,
    timeout: Duration,
    look_up: fn(&str) -> Answer,
) -> BTreeMap<String, Answer> {
    let (addresses, names): (Vec<_>, Vec<_>) = names
        .into_iter()
        .partition(|name| name.parse::<IpAddr>().is_ok());
    let found = addresses.into_iter().filter_map(|text| {
        let address = text.parse().ok()?;
        Some((text, Answer::Found(vec![address])))
    });
    let mut answers: BTreeMap<_, _> = found.collect();
    answers.extend(names.iter().map(|name| (name.clone(), Answer::Silence)));
    let until = clock::now() + timeout;
    let receiver = start_threads(names, look_up);
    loop {
        let left = until.saturating_duration_since(clock::now());
        // Also ends when all threads have finished.
        let Ok((name, answer)) = receiver.recv_timeout(left) else {
            return answers;
        };
        answers.insert(name, answer);
    }
}

/// Threads blocked by a silent name server end when they get its answer.
fn start_threads(names: Vec<String>, look_up: fn(&str) -> Answer) -> Receiver<(String, Answer)> {
    let (sender, receiver) = channel();
    let count = names.len().min(THREADS);
    let names = Arc::new(Mutex::new(names));
    for _ in 0..count {
        let (names, sender) = (Arc::clone(&names), sender.clone());
        let next = move || names.lock().unpoisoned().pop();
        let work = move || {
            // A thread that still waits for a name server must not get those of the daemon.
            SigSet::all().thread_block().ok();
            while let Some(name) = next() {
                let answer = look_up(&name);
                if sender.send((name, answer)).is_err() {
                    break;
                }
            }
        };
        // If no thread can be started, there is no answer.
        drop(
            std::thread::Builder::new()
                .name("names".to_owned())
                .spawn(work),
        );
    }
    receiver
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal;

    use super::*;
    use crate::config::Document;

    fn names(awaited: Awaited, known: Addresses) -> Names {
        let answers = [
            ("n1", Answer::Found(vec!["10.0.0.1".parse().unwrap()])),
            ("n2", Answer::NotFound),
            ("n3", Answer::Silence),
            ("10.0.0.300", Answer::NotFound),
        ];
        Names {
            answers: answers
                .map(|(name, answer)| (name.to_owned(), answer))
                .into(),
            known,
            awaited,
            is_corosync: false,
        }
    }

    #[test]
    fn lookups_get_no_signals() {
        let look_up = |_: &str| match SigSet::thread_get_mask() {
            Ok(mask) if mask.contains(Signal::SIGHUP) => Answer::NotFound,
            _ => Answer::Silence,
        };
        let answers = ask(["x".to_owned()].into(), LOOKUP_TIMEOUT, look_up);
        assert_eq!(answers["x"], Answer::NotFound);
    }

    #[test]
    fn resolve_waits_only_for_valid_names() {
        let none = Addresses::new;
        let start = names(Awaited::All, none());
        let test = names(Awaited::These(BTreeSet::new()), none());
        let causes =
            |names: &Names| ["n1", "n2", "n3", "10.0.0.300"].map(|it| names.unresolved(it));
        assert_eq!(
            causes(&start),
            [None, Some(NOT_FOUND), Some(NO_ANSWER), None]
        );
        assert_eq!(causes(&test), [None, None, Some(NO_ANSWER), None]);
        assert!(start.is_incomplete() && test.is_incomplete());
    }

    #[test]
    fn last_addresses_replace_missing_responses() {
        let last: Vec<IpAddr> = vec!["10.0.0.9".parse().unwrap()];
        let known = ["n1", "n3", "gone"].map(|name| (name.to_owned(), last.clone()));
        let names = names(Awaited::All, known.into());
        assert_eq!(names.resolve("n3"), last);
        assert_ne!(names.resolve("n1"), last);
        assert_eq!(
            names.remembered(),
            Addresses::from([("n3".to_owned(), last)])
        );
    }

    #[test]
    fn host_names_differ_from_mistyped_addresses() {
        let long = "a".repeat(64);
        for name in ["n1", "n1.example.com.", "node_1", "1a", "10.0.0.x"] {
            assert!(is_name(name), "{name}");
        }
        for text in [
            "",
            "a b",
            "a..b",
            "10.0.0.300",
            "10.0.0",
            "-a",
            "ä",
            "fe80::g",
            &long,
        ] {
            assert!(!is_name(text), "{text}");
        }
    }

    #[test]
    fn lookups_time_out_without_name_server() {
        let slow = |name: &str| {
            if name == "slow" {
                std::thread::park();
            }
            Answer::NotFound
        };
        let answers = ask(["slow".to_owned()].into(), Duration::from_millis(200), slow);
        assert_eq!(answers["slow"], Answer::Silence);
        let others = ["quick", "10.0.0.1"].map(str::to_owned);
        let answers = ask(others.into(), Duration::from_secs(60), slow);
        assert_eq!(answers["quick"], Answer::NotFound);
        assert_eq!(
            answers["10.0.0.1"],
            Answer::Found(vec!["10.0.0.1".parse().unwrap()])
        );
    }

    #[test]
    fn unresolved_node_is_added_without_address() {
        let text = "totem {\n version: 2\n}\nnodelist {\n node {\n  name: me\n  nodeid: 1\n  \
                    ring0_addr: 127.0.0.1\n }\n node {\n  name: n3\n  nodeid: 3\n  ring0_addr: n3\n }\n}\n";
        let text = text.replace("name: me", &format!("name: {}", ThisHost.name()));
        let keys = Keys::read(&Document::parse(text.as_bytes()).unwrap(), &ThisHost).unwrap();
        let config = Config::from_keys(keys, &names(Awaited::All, Addresses::new())).unwrap();
        assert_eq!(config.unresolved().collect::<Vec<_>>(), ["n3"]);
        assert!(config.nodes[1].addresses.is_empty() && config.nodes[1].has_link(0));
        let warnings: Vec<_> = config.warnings.iter().map(ToString::to_string).collect();
        let expected = "nodelist.node.1.ring0_addr: cannot resolve 'n3': no answer from a name \
                        server; node 3 is not on link 0 until it resolves";
        assert!(
            warnings.iter().any(|warning| warning == expected),
            "{warnings:?}"
        );
    }
}
