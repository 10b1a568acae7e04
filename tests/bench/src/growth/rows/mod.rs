//! All rows. A test fails if a subcommand or a route has none.

mod loads;
mod membership;
mod pmxcfs;
mod pvecm;
mod routes;

use super::row::Row;
use super::seed::Size;

/// Those that leave the cluster in another state come late. A row of the membership leaves what the next one needs,
/// which saves joins.
pub(super) fn all(large: Size) -> Vec<Row> {
    [
        pmxcfs::database(),
        pmxcfs::history(),
        pmxcfs::mount(),
        pmxcfs::shares(),
        pvecm::questions(),
        routes::cluster(),
        routes::files(),
        routes::between_nodes(),
        pmxcfs::conflicts(),
        routes::conflicts(),
        pvecm::changes(),
        pvecm::links(),
        membership::joins(),
        membership::others(),
        pvecm::keys(),
        loads::all(large),
        pmxcfs::forgetting(),
        vec![pvecm::rollover(), pvecm::renumber()],
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pmxcfs_client::commands::{OF_PMXCFS, ONLY_OF_PVECM};

    use super::super::row::subject;
    use super::*;

    /// The server has no list of its routes but the comments of its `enum Call`.
    fn routes() -> Vec<&'static str> {
        let source = include_str!("../../../../../pvecm/src/serve/routes.rs");
        let (_, rest) = source.split_once("enum Call {\n").unwrap();
        let (variants, _) = rest.split_once("\n}").unwrap();
        let lines = variants.lines().map(str::trim);
        let comments = lines.clone().filter_map(|line| line.strip_prefix("/// "));
        let routes = Vec::from_iter(comments.filter_map(|it| it.split(':').next()));
        let calls = lines.filter(|line| !line.starts_with("///")).count();
        assert_eq!(routes.len(), calls, "each call needs one line: METHOD PATH");
        routes
    }

    #[test]
    fn each_subcommand_and_route_has_a_row() {
        let rows = all(Size::SMALL);
        let subjects = Vec::from_iter(rows.iter().map(|row| format!("{} ", subject(row.name))));
        let of_pmxcfs = OF_PMXCFS.iter().map(|name| format!("pmxcfs {name} "));
        // Both programs have `watch`.
        let of_pvecm = ONLY_OF_PVECM.iter().chain(&["watch"]);
        let wanted = of_pmxcfs
            .chain(of_pvecm.map(|name| format!("pvecm {name} ")))
            .chain(routes().into_iter().map(|route| format!("{route} ")));
        let missing = wanted.filter(|name| !subjects.iter().any(|it| it.starts_with(name)));
        assert_eq!(Vec::from_iter(missing), [""; 0]);
    }

    #[test]
    fn names_are_unique() {
        let mut names = BTreeSet::new();
        for row in all(Size::SMALL) {
            assert!(names.insert(row.name), "{}", row.name);
        }
    }
}
