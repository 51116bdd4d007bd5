//! The earlier snapshots of a read replica, from which it reads the files that were deleted since.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{VirtualDisk, ids::Volume};

use crate::context::Context;

/// How long an open file stays readable after a read replica has seen its deletion, unless
/// [`Follower::keep_deleted`](crate::follow::Follower::keep_deleted) sets another time.
pub const DEFAULT_KEEP_DELETED: Duration = Duration::from_secs(3600);
/// Limit on the snapshots that have a cache at a time. Others are opened again when they are read.
const MAX_OPEN: usize = 8;

/// A snapshot, and the number under which the volume map knows it.
pub(crate) struct Snapshot {
    pub(crate) disk: Arc<dyn VirtualDisk>,
    pub(crate) handle: Option<Volume>,
}

/// The snapshots that deleted files are read from, by the number of their step. `F` is the file
/// system of an open snapshot.
pub(crate) struct Retained<F> {
    pub(crate) snapshots: BTreeMap<u64, Snapshot>,
    /// Least recently used first.
    open: Vec<(u64, Arc<F>)>,
    pub(crate) keep: Duration,
}

impl<F> Default for Retained<F> {
    fn default() -> Self {
        Self { snapshots: BTreeMap::new(), open: Vec::new(), keep: DEFAULT_KEEP_DELETED }
    }
}

impl<F> Retained<F> {
    /// Gives up the deleted files whose time has ended, and the snapshots that no file needs.
    pub(crate) fn expire(&mut self, ctx: &Context) {
        if self.snapshots.is_empty() {
            return;
        }
        let keep = self.keep;
        let now = ctx.world.clock.now();
        let (expired, needed) = {
            let files = &mut ctx.state.lock().replica_files;
            (files.expire(keep, now), files.retained_steps(false))
        };
        self.snapshots.retain(|step, _| needed.contains(step));
        self.open.retain(|(step, _)| needed.contains(step));
        if let Some(first) = expired.first() {
            tracing::warn!(
                files = expired.len(),
                ino = first.0,
                ?keep,
                "open files were deleted or replaced too long ago, and reading them now fails; \
                 reopen them, or raise the mount option keep_deleted"
            );
        }
    }

    pub(crate) fn all_open(&self) -> Vec<Arc<F>> {
        self.open.iter().map(|(_, fs)| Arc::clone(fs)).collect()
    }

    /// Marks the snapshot of `step` as used, and returns it. If it is not open, adds `opened`.
    pub(crate) fn touch(&mut self, step: u64, opened: Option<Arc<F>>) -> Option<Arc<F>> {
        let position = self.open.iter().position(|(open, _)| *open == step);
        let fs = position.map(|position| self.open.remove(position).1).or(opened)?;
        if self.open.len() == MAX_OPEN {
            self.open.remove(0);
        }
        self.open.push((step, Arc::clone(&fs)));
        Some(fs)
    }
}
