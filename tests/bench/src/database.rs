//! The database with which all nodes start: one as the C daemon leaves it.

use std::fs;

use anyhow::Result;

use lab::Lab;

const SCHEMA: &str = "CREATE TABLE tree (inode INTEGER PRIMARY KEY NOT NULL, parent INTEGER NOT NULL, \
    version INTEGER NOT NULL, writer INTEGER NOT NULL, mtime INTEGER NOT NULL, type INTEGER NOT NULL, \
    name TEXT NOT NULL, data BLOB);";

/// Gives each host the same tree, with so many guests.
pub(super) fn install(lab: &Lab, guests: usize) -> Result<()> {
    let mut rows = Vec::new();
    // `data` is an expression for the content of a file.
    let mut add = |parent: usize, name: &str, data: Option<&str>| {
        let (inode, kind) = (rows.len() + 2, if data.is_some() { 8 } else { 4 });
        let data = data.unwrap_or("NULL");
        rows.push(format!(
            "({inode}, {parent}, {inode}, 1, 1, {kind}, '{name}', CAST({data} AS BLOB))"
        ));
        inode
    };
    add(
        0,
        "corosync.conf",
        Some("readfile('/etc/corosync/corosync.conf')"),
    );
    let (private, nodes) = (add(0, "priv", None), add(0, "nodes", None));
    for host in lab.hosts() {
        let node = add(nodes, &host.name(), None);
        let dir = add(node, "qemu-server", None);
        for guest in (host.id()..=guests).step_by(lab.hosts().len()) {
            let text = format!("'#{}\nname: vm{guest}\n'", "x".repeat(400));
            add(dir, &format!("{}.conf", 99 + guest), Some(&text));
        }
    }
    let version = add(private, "lock", None);
    rows.push(format!("(0, 0, {version}, 1, 1, 8, '__version__', NULL)"));
    let script = format!("{SCHEMA}\nINSERT INTO tree VALUES {};\n", rows.join(",\n"));
    for host in lab.hosts() {
        fs::write(host.path("/run/tree.sql"), &script)?;
        host.sh_ok("mkdir -p /var/lib/pve-cluster && sqlite3 /var/lib/pve-cluster/config.db </run/tree.sql")?;
    }
    Ok(())
}
