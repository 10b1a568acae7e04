//! The verdict for `status`, `watch`, the metrics and the page, which cannot wait for all checks.

use std::time::Duration;

use corosync_client::status::{Node, Status};

use super::{gather, risks, watches};
use crate::cluster::conf::ClusterConf;
use crate::host::corosync::running;
use crate::host::corosync::state::{self, NoState, State};
use crate::host::health::{Health, Problem, Seen, free_space, judge};
use crate::host::marks::Mark;
use crate::host::pve::Response;
use crate::host::replication::Replication;
use crate::host::{Host, wait};

/// Time limit for the checks; it leaves room for a name server that does not answer.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Asks Corosync and judges. Also returns Corosync's answer.
pub(crate) fn verdict(
    host: &Host,
    mount: Response,
    conf: Option<&ClusterConf>,
    replication: &Replication,
) -> (Health, Result<(State, Vec<Node>), NoState>) {
    let mut asked = state::query_all();
    if let Ok((state, status)) = &mut asked {
        running::mark_awake(state, &mut status.nodes, |id| {
            replication.is_marked(id, Mark::Sleeps)
        });
    }
    let ring = asked.as_ref().map_err(NoState::to_string);
    let ring = ring.as_ref().map_err(String::as_str);
    // A node that has failed has nothing left to risk, and its daemons may hang.
    let risks = match mount == Response::Answers && (ring.is_ok() || conf.is_none()) {
        true => find_risks(
            host,
            replication,
            ring.map(|it| it.1.clone()).map_err(str::to_owned),
        ),
        false => Vec::new(),
    };
    let health = judge(Seen {
        node: host.name.as_str(),
        conf,
        mount,
        ring: ring.map(|it| (&it.0, &*it.1.nodes)),
        replication,
        disk: free_space(&host.paths).ok(),
        risks: &risks,
    });
    (health, asked.map(|(state, status)| (state, status.nodes)))
}

fn find_risks(
    host: &Host,
    replication: &Replication,
    status: Result<Status, String>,
) -> Vec<Problem> {
    let (own, replication) = (host.clone(), replication.clone());
    let find = move || {
        let facts = gather::glance(&own, replication, status);
        let mut problems = risks::find(&facts, &risks::of_machine(&own, &facts));
        problems.extend(watches::problems(&own, &facts).iter().map(watches::problem));
        problems
    };
    wait::with_timeout(TIMEOUT, find).unwrap_or_else(|| vec![risks::unknown(host.name.as_str())])
}
