//! The record of a deploy whose rollout has not ended, or has failed. A deploy that has worked leaves none.
//!
//! With it, any node can set the pointer back, so the result does not depend on the command that has begun the deploy.
//! It also keeps a node that fails long afterwards from undoing one.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{
    cluster::Cluster,
    record::{self, Records},
    revision::pointer::Pointer,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastDeploy {
    pub(super) pointer: Pointer,
    /// The digest of an open deploy that this one replaces. It stays open if this one is interrupted before that.
    pub(super) replaces: Option<String>,
    /// The last good deploy, if there is one.
    pub(super) before: Option<Pointer>,
    /// Set before the pointer is set back.
    pub(super) failure: Option<Failure>,
    /// Set afterwards. The record is then only kept to be shown, and for [`Self::failure_behind`].
    pub(super) is_ended: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) node: String,
    /// It can contain the output of a check.
    pub(super) why: String,
}

impl LastDeploy {
    pub(super) fn read(cluster: &dyn Cluster, name: &str) -> Result<Option<Self>> {
        record::read(cluster, &Records::new(name).last_deploy())
    }

    /// The caller has the share's lock. A reader finds the old record or the new one.
    pub(super) fn write(&self, cluster: &dyn Cluster, name: &str) -> Result<()> {
        let records = Records::new(name);
        record::write(cluster, &records.draft(), self)?;
        cluster.rename(&records.draft(), &records.last_deploy())
    }

    /// Whether a failure of the files with this digest sets the pointer back.
    pub(super) fn covers(&self, files: &str) -> bool {
        self.pointer.digest() == files || self.replaces.as_deref() == Some(files)
    }

    /// The failure because of which the share has returned to the files with this digest.
    pub(super) fn failure_behind(&self, files: &str) -> Option<&Failure> {
        let is_set_back = self
            .before
            .as_ref()
            .is_some_and(|before| before.digest() == files);
        self.failure.as_ref().filter(|_| is_set_back)
    }
}
