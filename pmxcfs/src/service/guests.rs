//! The guest list in a form that clients can receive.

use std::fmt::Write as _;

use pmxcfs_core::{memdb::Guests, status::json};

use crate::fs::vmlist;

/// The guest list as JSON of at most `limit` bytes.
///
/// Usually the text of `.vmlist`. Clients from before pve-cluster 9.1.7 cannot receive more than 1 MiB,
/// which this text exceeds at about 17,000 guests; a client that gets no list takes it for an empty one.
/// So it is shortened if necessary: first without white space, then without the guests' versions, which
/// only makes clients read configurations again.
pub(super) fn guest_list(guests: &Guests, limit: usize) -> Option<String> {
    let fits = |text: &String| text.len() <= limit;
    Some(vmlist(guests))
        .filter(fits)
        .or_else(|| Some(compact(guests, true)).filter(fits))
        .or_else(|| Some(compact(guests, false)).filter(fits))
}

fn compact(guests: &Guests, with_versions: bool) -> String {
    json::text(|out| {
        write!(out, "{{\"version\":{},\"ids\":{{", guests.version())?;
        let mut separator = "";
        for (vmid, guest) in guests.iter() {
            let (node, kind) = (&guest.node, guest.kind.label());
            write!(
                out,
                "{separator}\"{vmid}\":{{\"node\":\"{node}\",\"type\":\"{kind}\""
            )?;
            if with_versions {
                write!(out, ",\"version\":{}", guest.version)?;
            }
            out.push('}');
            separator = ",";
        }
        out.push_str("}}\n");
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use pmxcfs_core::memdb::GuestPath;

    #[test]
    fn long_lists_keep_all_guests() {
        let mut guests = Guests::default();
        for vmid in 100..25_100 {
            let path = format!("nodes/pve1/qemu-server/{vmid}.conf");
            guests.register(&GuestPath::parse(path.as_bytes()).unwrap());
        }
        let full = vmlist(&guests);
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(guest_list(&guests, full.len()), Some(full.clone()));
        let shorter = guest_list(&guests, full.len() - 1).unwrap();
        assert_eq!(parse(&shorter), parse(&full));
        let limit = super::super::ANSWER_MAX;
        let shortest = parse(&guest_list(&guests, limit).unwrap());
        assert_eq!(shortest["ids"].as_object().unwrap().len(), 25_000);
        assert_eq!(shortest["version"], 25_000);
        assert_eq!(shortest["ids"]["100"]["node"], "pve1");
        assert_eq!(guest_list(&guests, 100), None);
    }
}
