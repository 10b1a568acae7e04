//! The readers take from a file what Proxmox VE's own modules take: see `tests/vectors/proxmox`.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::test_support::proxmox_file;

/// A file that was edited by hand, and the same after Proxmox VE has read and saved it.
fn edited_and_saved(name: &str) -> [String; 2] {
    ["", ".saved"].map(|end| proxmox_file(&format!("edited/{name}{end}")))
}

#[test]
fn sections_are_read_as_by_proxmox_ve() {
    let [edited, saved] = edited_and_saved("storage.cfg").map(|file| {
        let sections = sections::parse(file.as_bytes());
        let named = sections.iter().filter(|it| !it.name.is_empty());
        Vec::from_iter(named.map(|it| {
            let nodes = BTreeSet::from_iter(it.lines.iter().flat_map(sections::Line::nodes));
            let servers = Vec::from_iter(it.lines.iter().flat_map(sections::Line::servers));
            let flags = ["disable", "shared"].map(|key| it.is_set(key));
            let (kind, name, path) = (&it.kind, it.name, it.value("path"));
            format!("{kind} {name} {path:?} {nodes:?} {servers:?} {flags:?}")
        }))
    });
    assert_eq!(edited, saved);
    let nas = r#"nfs nas Some("/mnt/pve/nas") {"n2", "n3", "pve"} ["10.1.0.5"] [false, false]"#;
    assert_eq!(saved[1], nas);
}

#[test]
fn ceph_conf_is_read_as_by_proxmox_ve() {
    let [edited, saved] = edited_and_saved("ceph.conf").map(|file| {
        let entries = ceph::parse(&file).into_iter();
        BTreeSet::from_iter(entries.map(|it| (it.section, it.key, it.value)))
    });
    assert_eq!((edited.len(), &edited), (5, &saved));
}

#[test]
fn settings_are_read_as_by_proxmox_ve() {
    let [edited, saved] = edited_and_saved("datacenter.cfg");
    for key in ["next-id", "migration"] {
        let value = settings::value(&saved, key).unwrap();
        assert_eq!(settings::value(&edited, key), Some(value));
    }
    let guest = proxmox_file("tree/nodes/pve/qemu-server/100.conf");
    assert_eq!(settings::value(&guest, "name"), Some("web"));
    assert_eq!(settings::value(&guest, "snaptime"), None);
    assert!(settings::all(&guest).any(|it| it == ("name", "old")));
}

#[test]
fn address_is_a_server_under_any_key() {
    let file = "nvmeof: a\n\tportals 10.0.0.1:4420,[fd00::1]:4420,[fd00::2],san\n\
                \tlater 10.0.0.2,word\n\tpath /10.0.0.3\n";
    let sections = sections::parse(file.as_bytes());
    let servers = Vec::from_iter(sections[0].lines.iter().flat_map(sections::Line::servers));
    assert_eq!(
        servers,
        ["10.0.0.1", "fd00::1", "fd00::2", "san", "10.0.0.2"]
    );
}

#[test]
fn edit_of_a_setting_keeps_other_lines() {
    let cases: [(&[u8], _, &[u8]); 6] = [
        (b"", Some("1"), b"m: 1\n"),
        (b"a: 1", Some("1"), b"a: 1\nm: 1\n"),
        (
            b"a:\xff\r\nz: 1\nz: 2",
            Some("1"),
            b"a:\xff\r\nm: 1\nz: 1\nz: 2",
        ),
        (
            b"m: 2\nz: 1\n m:3\r\n#m: 4\n",
            Some("1"),
            b"z: 1\nm: 1\n#m: 4\n",
        ),
        (b"a: 1\n[b]\nc: 1\n", Some("1"), b"a: 1\nm: 1\n[b]\nc: 1\n"),
        (b"m: 2\nother\nm: 3", None, b"other\n"),
    ];
    for (file, value, wanted) in cases {
        assert_eq!(settings::with_value(file, "m", value), wanted);
    }
}

proptest! {
    #[test]
    fn sections_keep_every_byte(parts in proptest::collection::vec(0..10_usize, 0..30)) {
        let pieces: [&[u8]; 10] =
            [b"\n", b"\n\t", b"\r", b" ", b"#", b":", b"a", b"nodes", b"\xff", "\u{e4}".as_bytes()];
        let file = Vec::from_iter(parts.iter().flat_map(|at| pieces[*at]).copied());
        let sections = sections::parse(&file);
        let lines = sections.iter().flat_map(|it| &it.lines);
        prop_assert_eq!(&Vec::from_iter(lines.flat_map(|it| it.with_value(it.value))), &file);
    }
}
