//! The workload's operations on whole directories: renames and changes of the quota.

use fs::{RenameMode, quota::Limits};

use super::{OpResult, Worker, lookup};
use crate::{runtime::rng::Rng, targets::cluster::view::View};

/// Returns limits that the workload reaches often, sometimes or never.
pub(in crate::targets::cluster) fn random_limits(rng: &mut Rng, stride: u64) -> Limits {
    let (sectors, inodes) = ([8, 14, 100][rng.pick(3)], [6, 8, 100][rng.pick(3)]);
    Limits { bytes: Some(sectors * stride), inodes: Some(inodes) }
}

impl Worker {
    /// Renames or looks up a directory, whose files may be in use on any mount.
    pub(super) async fn use_directory(&mut self, view: &View) -> OpResult {
        let names = self.tree.directory_names();
        let (from, to) = (names[self.rng.pick(names.len())], names[self.rng.pick(names.len())]);
        if self.rng.chance(30) {
            return lookup(view, from).await.map(|(accesses, _)| accesses);
        }
        self.rename(view, from, to, RenameMode::NoReplace).await
    }

    /// Sets, changes or removes the quota.
    pub(super) async fn change_quota(&mut self, view: &View) -> OpResult {
        if self.rng.chance(20) {
            view.fs.remove_quota(self.tree.top).await?;
        } else {
            let limits = random_limits(&mut self.rng, self.stride);
            view.fs.set_quota(self.tree.top, limits, |_| {}).await?;
        }
        self.recorder.lock().count_event(super::events::QUOTA_CHANGES);
        Ok(Vec::new())
    }
}
