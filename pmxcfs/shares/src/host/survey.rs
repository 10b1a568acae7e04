//! Asks the nodes what their copies have at this moment.
//!
//! The holder of a share's lock writes a question among the records, and a thread in each watch answers it. The watch
//! itself may be waiting for that lock.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use pmxcfs_client::{clock, messages::waiting, watch};
use pmxcfs_core::memdb::MAX_FILE_SIZE;

use crate::{
    cluster::{Cluster, members::Presence},
    copy::restricted::RestrictedCopy,
    files::rules::Rules,
    records::{
        Records, Reported,
        survey::{Finding, Reply, Survey},
    },
    say,
};

const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

pub(crate) trait Surveyor: Send + Sync {
    /// What each of these nodes finds, given the new rules. One that goes offline or stops its watch meanwhile is left
    /// out. The caller has the share's lock.
    fn survey(
        &self,
        name: &str,
        rules: &Rules,
        nodes: &[&str],
    ) -> Result<BTreeMap<String, Finding>>;
}

pub(crate) struct AskingWatches(pub(crate) Arc<dyn Cluster>);

impl Surveyor for AskingWatches {
    fn survey(
        &self,
        name: &str,
        rules: &Rules,
        nodes: &[&str],
    ) -> Result<BTreeMap<String, Finding>> {
        let (cluster, records) = (&*self.0, Records::new(name));
        let id = getrandom::u64().map_err(|error| anyhow!("no random numbers: {error}"))?;
        let rules = rules.text().unwrap_or_default().to_owned();
        records.survey().write(cluster, &Survey { id, rules })?;
        let _waiting = waiting("the nodes to look at their copies");
        let (start, mut found, mut missing) = (clock::monotonic(), BTreeMap::new(), nodes.to_vec());
        while !missing.is_empty() && clock::monotonic() - start < ANSWER_WITHIN {
            clock::pause(POLL);
            let members = cluster.members()?;
            for node in std::mem::take(&mut missing) {
                let is_watched = || {
                    let report = records.report(node).read(cluster)?;
                    // A report that is just being written reads as none.
                    anyhow::Ok(report.is_none_or(|report| report.state != Reported::Unwatched))
                };
                match records
                    .reply(node)
                    .read(cluster)?
                    .filter(|reply| reply.id == id)
                {
                    Some(reply) => drop(found.insert(node.to_owned(), reply.finding)),
                    None if members.presence(node) == Presence::Connected && is_watched()? => {
                        missing.push(node)
                    }
                    None => {}
                }
            }
        }
        let silence = Finding::Unknown("its rollout service does not answer".to_owned());
        found.extend(
            missing
                .iter()
                .map(|node| ((*node).to_owned(), silence.clone())),
        );
        records.survey().remove(cluster)?;
        nodes
            .iter()
            .try_for_each(|node| records.reply(node).remove(cluster))?;
        Ok(found)
    }
}

/// Starts the thread that answers for `node`.
pub(crate) fn start_answering(
    node: String,
    cluster: Arc<dyn Cluster>,
    records: Records,
    copy: RestrictedCopy,
    runtime_dir: &Path,
) -> Result<()> {
    let (mut questions, _) = watch::connect(runtime_dir, &[records.survey().path])?;
    let mut answered = None;
    let mut answer = move || {
        let survey = records.survey().read(&*cluster)?;
        let Some(Survey { id, rules }) = survey.filter(|survey| Some(survey.id) != answered) else {
            return Ok(());
        };
        let finding = find(&copy, &rules);
        records
            .reply(&node)
            .write(&*cluster, &Reply { id, finding })?;
        answered = Some(id);
        anyhow::Ok(())
    };
    let run = move || loop {
        if let Err(error) = answer() {
            say(&format!("cannot report the edits of the copy: {error:#}"));
        }
        questions.changes(None);
    };
    let thread = thread::Builder::new().name("survey".to_owned());
    thread.spawn(run).map(drop).context("cannot start a thread")
}

/// The answer of a node with this copy.
pub(crate) fn find(copy: &RestrictedCopy, rules: &str) -> Finding {
    let inventory =
        match Rules::parse(rules.as_bytes()).and_then(|rules| copy.lock()?.inventory(&rules)) {
            Ok(inventory) => inventory,
            Err(error) => return Finding::Unknown(format!("{error:#}")),
        };
    if !inventory.edits.is_empty() {
        copy.has_new_edits.store(true, Ordering::Relaxed);
    }
    // The rest of the reply is far shorter than what this leaves.
    match serde_json::to_vec(&inventory) {
        Ok(text) if text.len() < MAX_FILE_SIZE as usize - 1024 => Finding::Known(inventory),
        _ => Finding::Unknown("it has too many edited or excluded files to list".to_owned()),
    }
}
