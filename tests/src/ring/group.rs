//! Events that a client on a host records from its daemon.

use corosync_lite::client::cpg;
use corosync_lite::service::cpg::{Address, Reason};

use super::protocol::{Event, Fingerprint, Process};
use crate::ring::member::Told;

impl Told for Event {
    const GROUP: &'static str = "mixed\0";
}

impl From<cpg::Event> for Event {
    fn from(event: cpg::Event) -> Self {
        match event {
            cpg::Event::Deliver { nodeid, data, .. } => Self::Message {
                from: nodeid,
                print: Fingerprint::of(&data),
            },
            cpg::Event::Confchg {
                members,
                left,
                joined,
            } => {
                let mut members: Vec<u32> = members.iter().map(|it| it.nodeid).collect();
                members.sort_unstable();
                Self::View {
                    members,
                    left: processes(&left),
                    joined: processes(&joined),
                }
            }
        }
    }
}

fn processes(list: &[Address]) -> Vec<Process> {
    let reason = |reason: Reason| match reason {
        Reason::None => 0,
        Reason::Join => 1,
        Reason::Leave => 2,
        Reason::NodeDown => 3,
        Reason::NodeUp => 4,
        Reason::ProcessDown => 5,
    };
    let mut all: Vec<_> = list
        .iter()
        .map(|it| (it.nodeid, reason(it.reason)))
        .collect();
    all.sort_unstable();
    all
}
