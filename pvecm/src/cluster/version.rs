//! Versions of the programs and of the join API, and which work together.
//!
//! Invariant: the version of a Proxmox VE member never prevents a join, as its numbering is
//! unrelated; it only causes a warning.

use pmxcfs_core::wire::level::OLDEST_RELEASE;

/// Version of the join API that this node supports.
pub(crate) const API_VERSION: u32 = 1;
/// Version of this node's programs; they all have the same.
pub(crate) const OWN: &str = env!("CARGO_PKG_VERSION");
/// Name of the program in its version output.
pub(crate) const PROGRAM: &str = "pvecm";

/// What a member runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    /// This project's programs.
    Own(String),
    /// Proxmox VE.
    Original(String),
}

impl Version {
    /// Parses the output of `pvecm --version`. Proxmox VE does not have that option.
    #[must_use]
    pub(crate) fn of_program(text: &str) -> Option<Self> {
        let (program, version) = text.trim().split_once(' ')?;
        (program == PROGRAM).then(|| Self::Own(version.to_owned()))
    }

    /// Parses the output of `pveversion`, a command of Proxmox VE.
    #[must_use]
    pub(crate) fn of_original(text: &str) -> Option<Self> {
        let rest = text.trim().strip_prefix("pve-manager/")?;
        let version = rest.split(['/', ' ']).next()?;
        Some(Self::Original(version.to_owned()))
    }
}

/// Whether programs of two versions work together, with the message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// They have the same version.
    Same,
    /// They work together, as far as can be told.
    Works(String),
    /// They may not work together.
    Doubtful(String),
    /// The member is too old for a cluster with this node.
    TooOld(String),
}

/// Compares the version of the member `peer` with `own`, that of this node.
#[must_use]
pub(crate) fn compare(peer: &str, theirs: &Version, own: &str) -> Fit {
    let theirs = match theirs {
        Version::Own(theirs) if theirs == own => return Fit::Same,
        Version::Own(theirs) => theirs,
        Version::Original(theirs) => {
            return Fit::Works(format!(
                "'{peer}' runs Proxmox VE {}, this node {PROGRAM} {own}: their version numbers \
                 cannot be compared; run 'pvecm doctor' after joining to check that all nodes work \
                 together",
                shown(theirs)
            ));
        }
    };
    let text = format!(
        "'{peer}' runs version {} of {PROGRAM}, this node {own}",
        shown(theirs)
    );
    if numbers(theirs).is_some_and(|theirs| Some(theirs) < numbers(OLDEST_RELEASE)) {
        return Fit::TooOld(format!(
            "{text}, which cannot share a cluster with a release before {OLDEST_RELEASE}: upgrade \
             all nodes of the cluster of '{peer}' to {OLDEST_RELEASE} first"
        ));
    }
    match (breaking(theirs), breaking(own)) {
        (Some(theirs), Some(own)) if theirs == own => Fit::Works(format!(
            "{text}: they work together; bring all nodes to the same version when it suits"
        )),
        (theirs, own) => {
            let older = if theirs < own {
                format!("upgrade the nodes of the cluster of '{peer}'")
            } else {
                "upgrade this node".to_owned()
            };
            Fit::Doubtful(format!(
                "{text}, which may not work together: {older} first"
            ))
        }
    }
}

/// The three numbers of a version, without a suffix such as `-1`.
fn numbers(version: &str) -> Option<[u64; 3]> {
    let mut parts = version.split(['.', '-', '+']);
    let mut next = || parts.next()?.parse().ok();
    Some([next()?, next()?, next()?])
}

/// The part of a version that changes with incompatible releases: the first number that is not 0,
/// with those before it.
fn breaking(version: &str) -> Option<(u64, u64)> {
    let [major, minor, _] = numbers(version)?;
    Some((major, if major == 0 { minor } else { 0 }))
}

/// Shortens a received text for messages and removes control characters.
fn shown(text: &str) -> String {
    let plain = text.chars().filter(|ch| !ch.is_control());
    plain.take(32).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::AssertText as _;

    #[test]
    fn compare_names_side_to_upgrade() {
        for (theirs, own, side) in [
            ("1.4.0", "2.0.0", "the cluster of 'n1'"),
            ("3.0.0", "2.9.9", "upgrade this node"),
            ("0.2.0", "0.1.7", "upgrade this node"),
            ("0.9.0", "1.0.0", "the cluster of 'n1'"),
            ("?", "1.0.0", "the cluster of 'n1'"),
        ] {
            let Fit::Doubtful(text) = compare("n1", &Version::Own(theirs.to_owned()), own) else {
                panic!("{theirs} {own}");
            };
            assert!(text.contains(side) && text.contains(theirs), "{text}");
        }
    }

    #[test]
    fn compare_rejects_releases_before_the_oldest() {
        for theirs in ["0.1.6", "0.1.0-1", "0.1.3+20260101-1", "0.0.9"] {
            let Fit::TooOld(text) = compare("n1", &Version::Own(theirs.to_owned()), "0.1.8") else {
                panic!("{theirs}");
            };
            text.assert_contains_all(&[theirs, "all nodes of the cluster of 'n1' to 0.1.7 first"]);
        }
    }

    #[test]
    fn compare_accepts_small_differences_and_proxmox() {
        let same = Version::Own("1.2.3".to_owned());
        assert_eq!(compare("n1", &same, "1.2.3"), Fit::Same);
        for (theirs, own) in [("1.2.3", "1.9.0"), ("0.1.7", "0.1.9"), ("0.1.10", "0.1.7")] {
            let fit = compare("n1", &Version::Own(theirs.to_owned()), own);
            assert!(matches!(&fit, Fit::Works(text) if text.contains("they work together")));
        }
        for theirs in ["9.1.1", "0.0", "x\u{1b}[31m"] {
            let Fit::Works(text) = compare("n1", &Version::Original(theirs.to_owned()), OWN) else {
                panic!("{theirs}");
            };
            text.assert_contains("Proxmox VE");
            text.assert_lacks("\u{1b}");
        }
    }

    #[test]
    fn version_is_parsed_from_output() {
        let own = Some(Version::Own("0.1.0".to_owned()));
        assert_eq!(Version::of_program("pvecm 0.1.0\n"), own);
        assert_eq!(Version::of_program("ERROR: unknown command"), None);
        assert_eq!(Version::of_program(""), None);
        let text = "pve-manager/9.1.1/42db4a6cf33dac83 (running kernel: 6.17.2-1-pve)\n";
        let original = Some(Version::Original("9.1.1".to_owned()));
        assert_eq!(Version::of_original(text), original);
        assert_eq!(Version::of_original("pvecm 0.1.0"), None);
    }
}
