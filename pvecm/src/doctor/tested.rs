//! Reports a Proxmox VE that is newer than the one with which this release was tested.

use std::time::Duration;

use pmxcfs_core::status::versions::numbers;
use pmxcfs_core::tested::{TESTED_PROXMOX_VE, TESTED_PVE_CLUSTER};

use super::{Check, Finding};
use crate::host::command::program;
use crate::host::{Host, wait};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The packages with their tested versions. `pve-cluster` stays installed, since only its daemon is diverted.
const TESTED: [(&str, &str); 2] = [
    ("pve-cluster", TESTED_PVE_CLUSTER),
    ("pve-manager", TESTED_PROXMOX_VE),
];

pub(super) fn check(host: &Host) -> Option<Finding> {
    if !host.has_proxmox_ve() {
        return None;
    }
    let check = Check::new("versions", "Proxmox VE");
    let database = format!("--admindir={}", host.paths.at("var/lib/dpkg").display());
    let format = "--showformat=${db:Status-Status} ${Package} ${Version}\\n";
    let args = [database.as_str(), "--show", format];
    let query = program("dpkg-query", args.into_iter().chain(TESTED.map(|it| it.0)));
    // It fails without any output if neither package is installed.
    let Some(listing) = wait::with_timeout(TIMEOUT, move || query.report().unwrap_or_default())
    else {
        return Some(check.unknown("not checked: dpkg-query does not answer"));
    };
    let newer = Vec::from_iter(listing.lines().filter_map(untested));
    (!newer.is_empty()).then(|| {
        let what = format!(
            "{} is installed, but this pmxcfs was tested only up to Proxmox VE {TESTED_PROXMOX_VE} with \
             pve-cluster {TESTED_PVE_CLUSTER}",
            newer.join(" with ")
        );
        let remedy = "upgrade pmxcfs-pve; if anything fails until then, 'apt remove pmxcfs-pve' brings back \
                      Proxmox VE's own daemon";
        check.warn(what, remedy)
    })
}

/// The package and version in a line of the listing, if that is newer in the numbers that the tested version has.
fn untested(line: &str) -> Option<&str> {
    let (state, package) = line.split_once(' ')?;
    let (name, version) = package.split_once(' ')?;
    let (_, tested) = TESTED.into_iter().find(|it| it.0 == name)?;
    let installed = numbers(version)?
        .into_iter()
        .take(tested.split('.').count());
    (state != "config-files" && installed.gt(numbers(tested)?)).then_some(package)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::command::is_installed;
    use crate::host::test_node::TestNode;

    /// The tested version, with a step added to one of its numbers.
    fn version(tested: &str, at: usize, step: i32) -> String {
        let mut numbers = numbers(tested).unwrap();
        numbers[at] = numbers[at].strict_add_signed(step);
        numbers.map(|number| number.to_string()).join(".")
    }

    #[test]
    fn only_newer_packages_are_untested() {
        let (cluster, manager) = (TESTED[0], TESTED[1]);
        for ((name, tested), at, step, is_newer) in [
            (cluster, 2, 0, false),
            (cluster, 0, -1, false),
            (cluster, 2, 1, true),
            (cluster, 2, 100, true),
            (cluster, 0, 1, true),
            (manager, 2, 50, false),
            (manager, 0, -1, false),
            (manager, 1, 1, true),
        ] {
            let package = format!("{name} {}+b1", version(tested, at, step));
            let line = format!("installed {package}");
            assert_eq!(untested(&line), is_newer.then_some(&*package), "{line}");
            assert_eq!(untested(&format!("config-files {package}")), None);
        }
    }

    #[test]
    fn version_comes_from_package_database() {
        let host = TestNode::new("n1", &[]);
        let found = |version: &str| {
            let entry = "Package: pve-cluster\nStatus: install ok installed\nArchitecture: all\n\
                         Maintainer: a\nDescription: b\nVersion:";
            host.write("var/lib/dpkg/status", format!("{entry} {version}\n"));
            check(&host).map(|finding| finding.what)
        };
        assert_eq!(found("99.0.1"), None);
        host.write("usr/bin/pveproxy", "");
        assert_eq!(found(TESTED_PVE_CLUSTER), None);
        let is_named =
            found("99.0.1").is_some_and(|it| it.starts_with("pve-cluster 99.0.1 is installed"));
        assert_eq!(is_named, is_installed("dpkg-query"));
    }
}
