//! Reader for `datacenter.cfg`, limited to the options that the command needs.
//!
//! Lines are `key: value`; most values are lists `a=1,b=2`, in which one key can be omitted.
//! A property that is invalid or unknown is skipped with a warning, but the rest of the line is
//! used: `migration: network=10.0.0.0/24` keeps its network although the type is missing.
//!
//! Invariant: invalid content never causes an error.

use ipnet::IpNet;

use super::formats::settings::{self, Line, parts};
use super::value::boolean;

/// Default for the lowest VMID.
const NEXT_ID_LOWER: u32 = 100;
/// Default for the end of the VMID range (exclusive).
const NEXT_ID_UPPER: u32 = 1_000_000;

/// The options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Datacenter {
    /// Range of VMIDs for new guests.
    pub next_id: NextId,
    /// The network over which guests migrate.
    pub migration_network: Option<IpNet>,
    /// What was skipped, and why.
    pub warnings: Vec<String>,
}

/// `next-id`: the range of VMIDs for new guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextId {
    /// The lowest VMID.
    pub lower: u32,
    /// The end of the range (exclusive).
    pub upper: u32,
    /// Whether a VMID that a guest has had is offered no more.
    pub is_unique: bool,
    /// Whether these rules also hold for a VMID that the user chooses.
    pub is_enforced: bool,
}

impl Default for NextId {
    fn default() -> Self {
        Self {
            lower: NEXT_ID_LOWER,
            upper: NEXT_ID_UPPER,
            is_unique: false,
            is_enforced: false,
        }
    }
}

impl Datacenter {
    /// Parses the content of the file.
    #[must_use]
    pub(crate) fn parse(text: &str) -> Self {
        let mut read = Self::default();
        for (line, text) in settings::lines(text) {
            let text = text.trim();
            if let Some((start, _)) = text.split_once('\r') {
                // As for Proxmox VE, it does not end the line.
                read.warn(format!(
                    "'{start}' ends with CR, so what follows counts as part of it: save the file \
                     with LF line ends"
                ));
            }
            let (key, value) = match line {
                Line::Setting(key, value) => (key, value),
                Line::Description(_) | Line::Comment => continue,
                Line::Heading | Line::Invalid => {
                    read.warn(format!("'{text}' is not 'KEY: VALUE'; ignored"));
                    continue;
                }
            };
            match key {
                "next-id" => read.next_id = read.read_next_id(value),
                "migration" => read.migration_network = read.read_transfer("migration", value),
                // Only checked.
                "replication" => drop(read.read_transfer("replication", value)),
                other => read.check_spelling(other),
            }
        }
        read
    }

    /// Warns of a key that only looks like a known one; Proxmox VE ignores it too.
    fn check_spelling(&mut self, key: &str) {
        let plain = key.trim_start_matches('\u{feff}');
        let meant = plain.to_lowercase();
        if ["next-id", "migration", "replication"].contains(&meant.as_str()) {
            self.warn(match plain == key {
                true => format!("'{key}' is ignored: write '{meant}'"),
                false => format!("'{plain}' is ignored: save the file without a byte order mark"),
            });
        }
    }

    fn read_next_id(&mut self, value: &str) -> NextId {
        let mut range = NextId::default();
        for (key, value) in parts(value) {
            match (key, value.parse(), boolean(value)) {
                (Some("lower"), Ok(number), _) => range.lower = number,
                (Some("upper"), Ok(number), _) => range.upper = number,
                (Some("unique"), _, Some(is_on)) => range.is_unique = is_on,
                (Some("enforce"), _, Some(is_on)) => range.is_enforced = is_on,
                (None | Some("lower" | "upper" | "unique" | "enforce"), ..) => {
                    self.left_out("next-id", key, value);
                }
                (Some(key), ..) => self.unknown("next-id", key),
            }
        }
        if range.lower >= range.upper {
            let NextId { lower, upper, .. } = range;
            self.warn(format!(
                "next-id: no number is in the range from {lower} up to, not including, {upper}"
            ));
        }
        range
    }

    /// Returns the network of `migration` or `replication`.
    fn read_transfer(&mut self, name: &str, value: &str) -> Option<IpNet> {
        let mut network = None;
        for (key, value) in parts(value) {
            match (key, value) {
                (None | Some("type"), "secure" | "insecure") => {}
                (Some("network"), value) => match value.parse() {
                    Ok(found) => network = Some(found),
                    Err(_) => self.left_out(name, key, value),
                },
                (None | Some("type"), _) => self.left_out(name, key, value),
                (Some(key), _) => self.unknown(name, key),
            }
        }
        network
    }

    fn left_out(&mut self, name: &str, key: Option<&str>, value: &str) {
        let part = key.map_or_else(|| value.to_owned(), |key| format!("{key}={value}"));
        self.warn(format!("{name}: '{part}' is invalid; ignored"));
    }

    /// It may be a typing error, or come from a later release of Proxmox VE.
    fn unknown(&mut self, name: &str, key: &str) {
        self.warn(format!("{name}: unknown property '{key}'; ignored"));
    }

    fn warn(&mut self, text: String) {
        self.warnings.push(format!("datacenter.cfg: {text}"));
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn network(text: &str) -> Option<IpNet> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn options_have_defaults() {
        let read = Datacenter::parse("");
        assert_eq!(read, Datacenter::default());
        assert_eq!((read.next_id.lower, read.next_id.upper), (100, 1_000_000));
        assert_eq!(read.migration_network, None);
    }

    #[test]
    fn options_are_parsed() {
        let read = Datacenter::parse(
            "# a description\n#with two lines\n\nconsole: html5\nkeyboard: de\n\
             migration: insecure,network=10.1.0.0/16\nnext-id: lower=5,upper=200\n\
             replication: type=secure\n",
        );
        assert_eq!(read.warnings, [""; 0]);
        assert_eq!((read.next_id.lower, read.next_id.upper), (5, 200));
        assert_eq!(read.migration_network, network("10.1.0.0/16"));
    }

    #[test]
    fn migration_network_without_type_is_kept() {
        let read = Datacenter::parse("migration: network=fd00::/64");
        assert_eq!(read.migration_network, network("fd00::/64"));
        assert_eq!(read.warnings, [""; 0]);
    }

    #[test]
    fn invalid_options_are_skipped_with_warning() {
        let read = Datacenter::parse(
            "nonsense\nmigration: fast,network=10.0.0.0/24,color=blue\nnext-id: lower=x,upper=50\n",
        );
        assert_eq!(read.migration_network, network("10.0.0.0/24"));
        assert_eq!((read.next_id.lower, read.next_id.upper), (100, 50));
        assert_eq!(
            read.warnings,
            [
                "datacenter.cfg: 'nonsense' is not 'KEY: VALUE'; ignored",
                "datacenter.cfg: migration: 'fast' is invalid; ignored",
                "datacenter.cfg: migration: unknown property 'color'; ignored",
                "datacenter.cfg: next-id: 'lower=x' is invalid; ignored",
                "datacenter.cfg: next-id: no number is in the range from 100 up to, not including, 50",
            ]
        );
    }

    #[test]
    fn lines_that_end_with_cr_alone_are_warned_of() {
        let read = Datacenter::parse("keyboard: de\rnext-id: lower=200\r");
        let expected = "datacenter.cfg: 'keyboard: de' ends with CR, so what follows counts as part \
                        of it: save the file with LF line ends";
        assert_eq!(read.warnings, [expected]);
        let read = Datacenter::parse("keyboard: de\r\nnext-id: lower=200\r\n");
        assert_eq!((read.next_id.lower, read.warnings.len()), (200, 0));
    }

    #[test]
    fn keys_that_only_look_right_are_warned_of() {
        let read = Datacenter::parse("\u{feff}next-id: lower=200\nMigration: secure\n");
        assert_eq!(
            read.warnings,
            [
                "datacenter.cfg: 'next-id' is ignored: save the file without a byte order mark",
                "datacenter.cfg: 'Migration' is ignored: write 'migration'",
            ]
        );
    }
}
