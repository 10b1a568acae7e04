//! Finds out whether new files have cut this node off: from a member of the cluster, or from logins.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::{
    cluster::members::{Members, Presence},
    host::{Host, share::LocalShare},
    records::Records,
    say,
};

/// So many nodes are asked whether they can reach sshd. One that does not answer costs 10 s.
const WITNESSES_MAX: usize = 3;
/// How long lost members get to return after the node has gone back.
const RETURN_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_secs(1);

/// Who could reach this node before the reload.
pub(crate) struct Reach {
    members: Members,
    /// A node that could connect to sshd, and the records through which it is asked.
    witness: Option<(String, Records)>,
}

impl Reach {
    /// `firewall` is a share whose files are not meant to close SSH.
    pub(crate) fn find(host: &Host, firewall: Option<&LocalShare>) -> Result<Self> {
        let members = host.cluster.members()?;
        let Some(LocalShare { records, .. }) = firewall else {
            return Ok(Self {
                members,
                witness: None,
            });
        };
        let reports = records
            .reports_without(&*host.cluster, &members, &host.node)?
            .into_iter();
        let peers = reports.filter(|(node, report)| {
            report.knocks && members.presence(node) == Presence::Connected
        });
        let mut peers = peers.map(|(node, _)| node).take(WITNESSES_MAX);
        let witness =
            peers.find(|peer| host.knocker.is_ssh_open_to(peer, records).unwrap_or(false));
        if witness.is_none() {
            say(
                "no other node can try this node's SSH port, so nothing shows whether the new rules close it",
            );
        }
        let witness = witness.map(|peer| (peer, records.clone()));
        Ok(Self { members, witness })
    }

    /// Fails while a member is missing. With `two_node`, a node can still write then.
    pub(crate) fn check_members(&self, host: &Host) -> Result<()> {
        ensure!(
            host.cluster.members()?.has_all_of(&self.members),
            "a member is missing"
        );
        Ok(())
    }

    /// The node that can no longer connect to sshd, if there is one. Fails if that node does not answer.
    pub(crate) fn locked_out(&self, host: &Host) -> Result<Option<&str>> {
        let Some((peer, records)) = &self.witness else {
            return Ok(None);
        };
        Ok((!host.knocker.is_ssh_open_to(peer, records)?).then_some(peer))
    }

    /// A second attempt must not begin while a member is still missing because of the first. It would pass.
    pub(crate) fn await_members(&self, host: &Host) {
        let deadline = host.clock.now() + RETURN_WITHIN;
        while self.check_members(host).is_err() && host.clock.now() < deadline {
            host.clock.pause(POLL);
        }
    }
}
