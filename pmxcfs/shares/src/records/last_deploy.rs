//! The record of a deploy whose rollout has not ended, or has failed. A deploy that has worked leaves none.
//!
//! With it, any node can set the pointer back, so the result does not depend on the command that has begun the deploy.
//! It also keeps a node that fails long afterwards from undoing one.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Records, pointer::Pointer};
use crate::{cluster::Cluster, files::Digest};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastDeploy {
    pub(crate) pointer: Pointer,
    /// The digest of an open deploy that this one replaces. It stays open if this one is interrupted before that.
    pub(crate) replaces: Option<Digest>,
    /// The last good deploy, if there is one.
    pub(crate) before: Option<Pointer>,
    /// Set before the pointer is set back.
    pub(crate) failure: Option<Failure>,
    /// Set afterwards. The record is then only kept to be shown, and for [`Self::failure_behind`].
    pub(crate) is_ended: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) node: String,
    /// It can contain the output of a check.
    pub(crate) why: String,
}

impl LastDeploy {
    pub(crate) fn read(cluster: &dyn Cluster, name: &str) -> Result<Option<Self>> {
        Records::new(name).last_deploy().read(cluster)
    }

    /// The caller has the share's lock. A reader finds the old record or the new one.
    pub(crate) fn write(&self, cluster: &dyn Cluster, name: &str) -> Result<()> {
        let records = Records::new(name);
        records
            .last_deploy()
            .replace(cluster, &records.draft(), self)
    }

    /// Whether a failure of the files with this digest sets the pointer back.
    pub(crate) fn covers(&self, files: &Digest) -> bool {
        self.pointer.digest() == *files || self.replaces.as_ref() == Some(files)
    }

    /// The failure because of which the share has returned to the files with this digest.
    pub(crate) fn failure_behind(&self, files: &Digest) -> Option<&Failure> {
        let is_set_back = self
            .before
            .as_ref()
            .is_some_and(|before| before.digest() == *files);
        self.failure.as_ref().filter(|_| is_set_back)
    }
}
