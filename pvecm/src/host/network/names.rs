//! Resolution of host names.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};

use crate::host::parallel;

/// Maximum number of concurrent lookups.
const AT_ONCE: usize = 64;

/// Addresses of a name, in the resolver's order; an IP address resolves to itself.
///
/// # Errors
/// Any error of the resolver.
pub(crate) fn resolve(name: &str) -> io::Result<Vec<IpAddr>> {
    let mut found: Vec<IpAddr> = (name, 0).to_socket_addrs()?.map(|at| at.ip()).collect();
    found.dedup();
    Ok(found)
}

/// Addresses of several names; names that do not resolve have none.
///
/// The lookups run concurrently, so the timeout of a dead name server passes only once.
#[must_use]
pub(crate) fn resolve_all<'a>(
    names: impl IntoIterator<Item = &'a str>,
) -> BTreeMap<String, Vec<IpAddr>> {
    // An address needs no thread.
    let is_address = |name: &&str| name.parse::<IpAddr>().is_ok();
    let names = BTreeSet::from_iter(names).into_iter();
    let (addresses, names): (Vec<&str>, Vec<&str>) = names.partition(is_address);
    let look_up = |name: &&str| resolve(name).unwrap_or_default();
    let mut known = BTreeMap::from_iter(addresses.iter().map(|at| ((*at).to_owned(), look_up(at))));
    for names in names.chunks(AT_ONCE) {
        for (name, found) in names.iter().zip(parallel::map(names, look_up)) {
            known.insert((*name).to_owned(), found.unwrap_or_default());
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_resolve_in_parallel() {
        let known = resolve_all(["10.0.0.1", "localhost", "no.such.name.invalid", "10.0.0.1"]);
        assert_eq!(known.len(), 3);
        assert_eq!(known["10.0.0.1"], ["10.0.0.1".parse::<IpAddr>().unwrap()]);
        assert!(known["localhost"].iter().all(IpAddr::is_loopback));
        assert!(known["no.such.name.invalid"].is_empty());
    }
}
