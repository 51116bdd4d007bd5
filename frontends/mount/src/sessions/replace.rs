//! Replaces the file system of a mount after its session was lost, and reports the losses.

use std::{collections::BTreeMap, sync::Arc};

use fs::Fs;
use fuse::Ino;

use super::Sessions;
use crate::{
    convert::{ino_in, ino_out},
    descriptors::SessionLoss,
    lock_owners::LockOwners,
    status::{LossKind, State, Status},
};

/// The number of affected files that the log names for one session.
const MAX_LOGGED_FILES: usize = 100;

impl Sessions {
    /// Implements [`crate::Mount::replace_fs`], for a file system that has the mount's settings.
    pub(crate) async fn switch_to(
        &self,
        next: Arc<Fs>,
        invalidator: &dyn fs::KernelCache,
        lock_owners: &LockOwners,
    ) -> Result<(), fs::Error> {
        let failed = self.fs();
        let deleted = next.reopen_existing(&failed).await?;
        // This also writes dirty mapped pages back to the failed file system, which refuses them.
        invalidator.drop_all().await;
        self.held_writes.wait_for_all().await;
        let lost = failed.loss();
        let changes = lost.changes.iter().map(|(ino, generation)| (ino_out(*ino), *generation));
        let mut loss = SessionLoss {
            changes: changes.collect(),
            deleted: deleted.into_iter().map(ino_out).collect(),
            ..SessionLoss::default()
        };
        self.guard_directories(&mut loss);
        let locked = lost.locks.iter().copied().map(ino_out).collect();
        let mappable = self.lost_locks.find_mappable(locked).await;
        let mappable = mappable.unwrap_or_else(|| self.known.open_files().into_iter().collect());
        let affected = {
            let mut fs = self.fs.write();
            let had_locks = |ino: Ino| lost.locks.contains(&ino_in(ino));
            let lock_handles = lock_owners.records.lock().take_held(had_locks);
            self.lost_locks.add(&lock_handles, mappable);
            loss.lock_handles = lock_handles.into_keys().collect();
            let affected = self.descriptors.apply(&loss);
            self.descriptors.end_session(loss, affected.len());
            next.inherit(&failed);
            *fs = next;
            *self.lost_since.lock() = None;
            affected
        };
        self.replaced.notify_waiters();
        self.report(&affected);
        Ok(())
    }

    /// Records that a write from a mapping of `ino` was lost, in an outage or with its session.
    pub(super) fn note_lost_mapped_write(&self, ino: Ino) {
        let generation = self.generation(ino);
        let mut loss =
            SessionLoss { changes: [(ino, generation)].into(), ..SessionLoss::default() };
        self.guard_directories(&mut loss);
        self.report(&self.descriptors.apply(&loss));
    }

    /// Lists and logs the affected files.
    fn report(&self, affected: &BTreeMap<Ino, LossKind>) {
        let now = self.world.clock.wall();
        for (index, (ino, kind)) in affected.iter().enumerate() {
            let path = self.monitor.paths.lock().path(*ino);
            let path = path.unwrap_or_else(|| format!("inode {}", ino.0));
            if self.descriptors.list(*ino, path.clone(), *kind, now) && index < MAX_LOGGED_FILES {
                tracing::error!(path, "this file {kind}");
            }
        }
        if affected.len() > MAX_LOGGED_FILES {
            let count = affected.len() - MAX_LOGGED_FILES;
            tracing::error!(count, "the lost session has affected further files");
        }
    }

    /// Implements [`crate::Mount::status`].
    pub(crate) fn status(&self) -> Status {
        Status { state: self.state(), losses: self.descriptors.losses() }
    }

    fn state(&self) -> State {
        if let Some(reason) = self.refusal.lock().clone() {
            return State::Failed { reason };
        }
        let fs = self.fs.read();
        match fs.failure() {
            None => fs
                .waiting()
                .map_or(State::Serving, |(since, cause)| State::Waiting { since, cause }),
            Some(fs::Error::Expired) if fs.is_snapshot() => {
                State::Failed { reason: "the read replica has stopped".to_owned() }
            }
            Some(fs::Error::Expired) => {
                let since = *self.lost_since.lock().get_or_insert(self.world.clock.now());
                State::Waiting { since, cause: "a new session" }
            }
            Some(error) => State::Failed { reason: error.to_string() },
        }
    }
}
