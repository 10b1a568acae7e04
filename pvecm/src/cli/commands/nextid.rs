//! `nextid`: finds the next free VMID.
//!
//! That alone does not reserve it: two concurrent callers get the same VMID. `--reserve` takes a
//! cluster lock (`priv/lock/vmid-NUMBER`), which expires after two minutes when another caller asks
//! for the VMID.

use std::collections::BTreeMap;
use std::{fs, io};

use pmxcfs_client::guests::Guest;

use crate::change::{need_root, show_plan};
use crate::cli::Nextid;
use crate::error::{CommandError, CommandResult};
use crate::host::pve;
use crate::host::terminal::output::{Format, show};
use crate::host::{Host, ask_for_release, files, vmid};

/// Prints the VMID.
///
/// # Errors
/// If the requested VMID is taken, none is free, or the reservation fails.
pub(crate) fn run(host: &Host, args: &Nextid) -> CommandResult {
    need_root()?;
    if args.dry_run {
        pve::need_quorum(&host.paths)?;
        let number = find(host, args.vmid)?;
        if vmid::is_reserved(host, number) {
            return Err(reserved(number));
        }
        return show_plan(&[format!("reserve {number}")]);
    }
    let number = if args.reserve {
        reserve(host, args.vmid)?
    } else {
        find(host, args.vmid)?
    };
    match args.output_format {
        Format::Text | Format::Json => show(&format!("{number}\n")),
    }
}

/// The lowest free VMID that `datacenter.cfg` allows, or `wanted` if that is free.
///
/// # Errors
/// If there is none.
pub(crate) fn find(host: &Host, wanted: Option<u32>) -> CommandResult<u32> {
    pve::need_mount(&host.paths)?;
    let guests = pve::guests(&host.paths)?;
    if let Some(number) = wanted {
        return check(host, &guests, number).map(|()| number);
    }
    rules(host)?.lowest_free(host, &guests)
}

/// Like [`find`], but also reserves the VMID for two minutes.
fn reserve(host: &Host, wanted: Option<u32>) -> CommandResult<u32> {
    pve::need_quorum(&host.paths)?;
    let guests = pve::guests(&host.paths)?;
    files::make_directory(&host.paths.locks())?;
    free_old_reservations(host, &guests);
    if let Some(number) = wanted {
        check(host, &guests, number)?;
        if take(host, number)? {
            return Ok(number);
        }
        return Err(reserved(number));
    }
    let rules = rules(host)?;
    for number in rules.candidates(&guests) {
        if take(host, number)? {
            return Ok(number);
        }
    }
    Err(rules.none_free())
}

fn rules(host: &Host) -> CommandResult<vmid::Rules> {
    vmid::Rules::read(&host.paths, pve::datacenter(&host.paths)?.next_id)
}

fn check(host: &Host, guests: &BTreeMap<u32, Guest>, number: u32) -> CommandResult {
    let reason = match guests.get(&number) {
        Some(guest) => Some(pve::taken_by(guest, &host.paths, number)),
        None => rules(host)?.rejection(number),
    };
    reason.map_or(Ok(()), |it| {
        Err(CommandError::refused(format!("vmid: {it}")))
    })
}

fn reserved(number: u32) -> CommandError {
    CommandError::refused(format!(
        "vmid: VM {number} is reserved for a new guest; the reservation expires after two minutes \
         if it is not used"
    ))
}

/// Reserves a VMID. Returns false if it is reserved already, or the guest was created concurrently.
fn take(host: &Host, number: u32) -> CommandResult<bool> {
    let path = vmid::reservation(host, number);
    match fs::create_dir(&path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(false),
        Err(error) => return Err(files::failed("reserve a number with", &path, &error)),
    }
    let free = !pve::guests(&host.paths)?.contains_key(&number);
    if !free {
        drop(fs::remove_dir(&path));
    }
    Ok(free)
}

/// Removes reservations of VMIDs that have a guest, and asks for the release of the others.
fn free_old_reservations(host: &Host, guests: &BTreeMap<u32, Guest>) {
    let Ok(locks) = fs::read_dir(host.paths.locks()) else {
        return;
    };
    for lock in locks.flatten() {
        let name = lock.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("vmid-"));
        let Some(number) = number.and_then(|number| number.parse().ok()) else {
            continue;
        };
        // If this fails, the next call tries again.
        if guests.contains_key(&number) {
            drop(fs::remove_dir(lock.path()));
        } else {
            drop(ask_for_release(&lock.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::error::code;
    use crate::host::test_node::TestNode;
    use crate::test_support::{AssertResult as _, AssertText as _};

    const USED: &str = "etc/pve/virtual-guest/used-guest-ids";

    fn node(guests: &[u32], datacenter: &str) -> TestNode {
        let node = TestNode::mounted(&[]);
        node.write("etc/pve/datacenter.cfg", datacenter);
        set_guests(&node, guests);
        node
    }

    fn set_guests(node: &TestNode, guests: &[u32]) {
        let guest = |id: &u32| (*id, json!({"node": "n1", "type": "qemu", "version": 1}));
        let ids = BTreeMap::from_iter(guests.iter().map(guest));
        node.write("etc/pve/.vmlist", json!({"ids": ids}).to_string());
    }

    #[test]
    fn nextid_finds_lowest_free_vmid() {
        let find = |guests: &[u32], options: &str| find(&node(guests, options), None);
        assert_eq!(find(&[], ""), Ok(100));
        assert_eq!(find(&[100, 101, 103], ""), Ok(102));
        assert_eq!(find(&[200], "next-id: lower=200,upper=300"), Ok(201));
        let full = find(&[5, 6], "next-id: lower=5,upper=7").unwrap_err();
        assert_eq!(full.code(), code::REFUSED);
        full.assert_is("unable to get any free VMID in range [5, 7]");
        assert!(find(&[], "next-id: lower=5,upper=5").is_err());
    }

    #[test]
    fn nextid_checks_given_vmid_outside_range() {
        let node = node(&[100], "next-id: lower=200,upper=300");
        let conf = "etc/pve/nodes/n1/qemu-server/100.conf";
        node.write(conf, "cores: 1\nname: web\n[old]\nname: other\n");
        assert_eq!(find(&node, Some(101)), Ok(101));
        let taken = find(&node, Some(100)).unwrap_err();
        taken.assert_is("vmid: VM 100 already exists (qemu 'web' on node 'n1')");
        node.write(conf, "cores: 1\n[old]\nname: other\n");
        let taken = reserve(&node, Some(100)).unwrap_err();
        taken.assert_is("vmid: VM 100 already exists (qemu on node 'n1')");
    }

    #[test]
    fn reserved_vmid_is_given_once() {
        let node = node(&[101], "");
        assert_eq!(reserve(&node, None), Ok(100));
        assert_eq!(reserve(&node, None), Ok(102));
        assert_eq!(find(&node, None), Ok(103));
        reserve(&node, Some(102)).assert_fails("VM 102 is reserved");
        assert_eq!(reserve(&node, Some(500)), Ok(500));
    }

    #[test]
    fn reservation_ends_when_guest_exists() {
        let node = node(&[], "");
        assert_eq!(reserve(&node, None), Ok(100));
        set_guests(&node, &[100]);
        assert_eq!(reserve(&node, None), Ok(101));
        assert!(!vmid::reservation(&node, 100).exists());
        assert!(vmid::reservation(&node, 101).exists());
    }

    #[test]
    fn nextid_needs_mount() {
        let node = node(&[], "");
        fs::remove_file(node.paths.pve("local")).unwrap();
        assert_eq!(find(&node, None).unwrap_err().code(), code::REFUSED);
        assert!(reserve(&node, None).is_err());
    }

    #[test]
    fn nextid_obeys_unique_and_enforce() {
        // The next VMID, and which of 999, 1001, 1003, 1005 and 2000 are free.
        for (options, next, free) in [
            ("", 1000, &[999, 1001, 1005, 2000][..]),
            ("unique=0,enforce=No", 1000, &[999, 1001, 1005, 2000]),
            ("unique=1", 1005, &[999, 1001, 1005, 2000]),
            ("enforce=on", 1000, &[1001, 1005]),
            ("unique=TRUE,enforce=yes", 1005, &[1005]),
        ] {
            let node = node(
                &[1003],
                &format!("next-id: lower=1000,upper=2000,{options}"),
            );
            node.write(USED, "1004\n1000-1002\n");
            assert_eq!(find(&node, None), Ok(next), "{options}");
            let asked = [999, 1001, 1003, 1005, 2000];
            let found = asked.iter().filter_map(|id| find(&node, Some(*id)).ok());
            assert_eq!(Vec::from_iter(found), free, "{options}");
            let is_free = free.contains(&1001);
            assert_eq!(reserve(&node, None), Ok(next), "{options}");
            assert_eq!(reserve(&node, Some(1001)).is_ok(), is_free, "{options}");
        }
    }

    #[test]
    fn unique_vmids_run_out() {
        let node = node(&[], "next-id: unique=1,enforce=1,upper=999999999");
        assert_eq!(find(&node, None), Ok(100));
        node.write(USED, "100-999999997\n");
        assert_eq!(find(&node, None), Ok(999_999_998));
        find(&node, Some(100)).assert_fails("vmid: guest ID 100 was used before");
        node.write(USED, "100-4294967295\n");
        find(&node, None).assert_fails("unable to get any free VMID");
    }
}
