//! Judges a `corosync.conf` by the programs that read it on the nodes of this cluster.

use std::{sync::mpsc, thread, time::Duration};

use corosync_client::config::hazard::{Hazard, Verdict, hazards};

use super::{Shared, report};

/// How long a look at a directory may take; it may be on a server that hangs.
const LOOK_LIMIT: Duration = Duration::from_secs(3);

impl Shared {
    /// Rejects a new file that is known to stop a program on some node. A hazard that the active file has
    /// too must not block other changes.
    pub(super) fn check_readers(&self, new: &[u8], active: &[u8]) -> Result<(), String> {
        let found = hazards_here(new);
        if found.is_empty() {
            return Ok(());
        }
        let before = hazards_here(active);
        let is_new = |hazard: &&Hazard| !before.iter().any(|it| it.is_like(hazard));
        let mut verdicts = found.iter().filter(is_new).filter_map(|it| self.judge(it));
        let blocking = verdicts.find(|verdict| verdict.is_blocking);
        blocking.map_or(Ok(()), |verdict| Err(format!("corosync.conf {verdict}")))
    }

    /// Logs the hazards of a file that this node has received. Only it knows which directories it lacks.
    pub(super) fn warn_of_hazards(&self, content: &[u8]) {
        for verdict in hazards_here(content).iter().filter_map(|it| self.judge(it)) {
            tracing::warn!("corosync.conf {verdict}");
        }
    }

    fn judge(&self, hazard: &Hazard) -> Option<Verdict> {
        let (own, programs) = (&self.options.node_name, self.programs());
        let status = self.status.lock();
        let all = status.app().cluster().into_iter().flat_map(|it| &it.nodes);
        let others = all.map(|node| &node.name).filter(|name| *name != own);
        let others = others.map(|name| (name.clone(), report::programs_of(status.app(), name)));
        let nodes: Vec<_> = [(own.clone(), programs)]
            .into_iter()
            .chain(others)
            .collect();
        hazard.judge(own, &nodes)
    }
}

fn hazards_here(text: &[u8]) -> Vec<Hazard> {
    hazards(text, &|path| {
        let (done, answer) = mpsc::sync_channel(1);
        let path = path.to_owned();
        let look = move || done.send(path.is_dir()).unwrap_or_default();
        thread::Builder::new()
            .name("conf-check".to_owned())
            .spawn(look)
            .ok()?;
        answer.recv_timeout(LOOK_LIMIT).ok()
    })
}
