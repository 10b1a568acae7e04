//! Advice for the Ceph monitors that a change affects.
//!
//! Ceph keeps their names and addresses in its own map, so an edit of `ceph.conf` moves none.

use corosync_os::text::ShellCommand;

/// What becomes of the names and addresses that a command has searched for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    /// The cluster stops using an address, which the host still has.
    Moved,
    /// All hosts have new addresses.
    Renumbered,
    Renamed,
    Removed,
}

/// The warnings for the monitors in the text of `ceph.conf` whose name or address `is_named`.
pub(super) fn advice(conf: &str, is_named: &dyn Fn(&str) -> bool, fate: Fate) -> Vec<String> {
    let monitors = monitors(conf, is_named).into_iter();
    monitors.map(|name| warning(name, fate)).collect()
}

/// Their names; one that is only in `mon_host` has none.
fn monitors<'a>(conf: &'a str, is_named: &dyn Fn(&str) -> bool) -> Vec<Option<&'a str>> {
    let (mut found, mut section, mut is_listed) = (Vec::new(), None, false);
    for line in conf.lines() {
        let line = line.split('#').next().unwrap_or_default().trim();
        if let Some(head) = line.strip_prefix('[') {
            section = head.trim_end_matches(']').strip_prefix("mon.");
        }
        if is_named(line) && !line.starts_with(';') {
            found.extend(section.map(Some));
            is_listed |= line.replace([' ', '-'], "_").starts_with("mon_host");
        }
    }
    found.dedup();
    if found.is_empty() && is_listed {
        found.push(None);
    }
    found
}

fn warning(name: Option<&str>, fate: Fate) -> String {
    let monitor = match name {
        Some(name) => format!("the Ceph monitor '{name}'"),
        None => "a Ceph monitor ('ceph mon dump' shows its NAME)".to_owned(),
    };
    let name = name.unwrap_or("NAME");
    let destroy = ShellCommand::new("pveceph mon destroy").arg(name);
    let destroy = format!("run {destroy} on its node, while other monitors are up");
    let advice = match fate {
        Fate::Moved => format!(
            "stays at the old address: before you take that from its host, {destroy}, and then 'pveceph mon \
             create --mon-address NEW'"
        ),
        Fate::Renumbered => format!(
            "stays at the old address: the hosts need their old addresses too until you have added the new network \
             to public_network, and moved one monitor at a time: {destroy}, and then 'pveceph mon create \
             --mon-address NEW'"
        ),
        Fate::Renamed => {
            format!("cannot be renamed: first {destroy}, and 'pveceph mon create' after the rename")
        }
        Fate::Removed => format!(
            "still counts for the quorum of Ceph: first {destroy}; if that node is dead or out of the cluster, run \
             {} on a member, and delete its section and its address in mon_host from /etc/pve/ceph.conf",
            ShellCommand::new("ceph mon remove").arg(name)
        ),
    };
    format!("warning: {monitor} {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitor_is_found_by_name_or_address() {
        let conf = "[global]\n\tmon host = 10.0.0.1 10.0.0.2 10.0.0.3 # 10.0.0.4\n\tpublic_network = 10.0.0.5/24\n\
                    [mon.n1]\n\thost = n1\n\tpublic_addr = 10.0.0.1\n; was n4\n[mon.0]\n\thost = n2\n[mds.n5]\n";
        let found = |word| monitors(conf, &|line| line.contains(word));
        assert_eq!(found("n1"), [Some("n1")]);
        assert_eq!(found("10.0.0.1"), [Some("n1")]);
        assert_eq!(found("n2"), [Some("0")]);
        assert_eq!(found("10.0.0.3"), [None]);
        for word in ["10.0.0.4", "10.0.0.5", "n4", "n5"] {
            assert_eq!(found(word), [], "{word}");
        }
    }
}
