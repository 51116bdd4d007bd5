//! Turn locks, by which a refused caller ends the turns of other mounts.
//!
//! A turn hides its unlocks from the lock service, so it needs a lock whose revocation publishes them. The
//! inode's exclusive lock serves if the program writes the file. Taking that of a mere lock file would make
//! its readers wait, and could end the session of a silent one. So looping mounts share a lock that protects
//! nothing else, and give it up when the loop has ended.

use lockservice::{Mode, Name, Span};
use tokio::sync::oneshot;

use super::Advisory;
use crate::layout::{geometry::InodeNo, span::inodes_by_lock_kind};

/// Lock kind for the turns of advisory locks. Segment and index are those of the inode.
pub const LOCK_TURNS: u8 = 5;

fn turn_lock(ino: InodeNo) -> Span {
    Span::one(Name::new(LOCK_TURNS, ino.segment().get(), ino.index()))
}

impl Advisory {
    /// Takes the turn lock of `ino` in the background, if nobody is ending turns.
    pub(super) fn request_turn_lock(&self, ino: InodeNo) {
        let is_missing = !self.ctx.state.lock().advisory.turn_locks.contains(&ino);
        let Some(this) =
            self.weak_self.upgrade().filter(|_| is_missing && !self.ctx.config.read_only)
        else {
            return;
        };
        self.ctx.world.spawn("take a turn lock", async move {
            // The pin keeps a revocation from overtaking the entry.
            if let Ok(Some(_pin)) = this.ctx.locks.try_acquire(turn_lock(ino), Mode::Shared).await {
                this.ctx.state.lock().advisory.turn_locks.insert(ino);
            }
        });
    }

    /// Makes all mounts that hold the turn lock of `ino` publish their unlocks. May be cancelled.
    pub(super) async fn revoke_turn_lock(&self, ino: InodeNo) {
        let Some(this) = self.weak_self.upgrade() else { return };
        let (revoked, has_revoked) = oneshot::channel::<()>();
        self.ctx.world.spawn("revoke a turn lock", async move {
            let span = turn_lock(ino);
            // A session that may only read is denied.
            let is_held = this.ctx.locks.acquire(span, span, Mode::Exclusive).await.is_ok();
            drop(revoked);
            if is_held {
                // After an error, the lock ends with the session.
                let _ = this.ctx.locks.give_up(span).await;
            }
        });
        let _ = has_revoked.await;
    }

    /// Prepares the release of the turn locks in `span`.
    pub(crate) async fn end_turns_in(&self, span: Span) {
        let Some(range) = inodes_by_lock_kind(span, LOCK_TURNS) else { return };
        let files: Vec<InodeNo> =
            self.ctx.state.lock().advisory.turn_locks.extract_if(range, |_| true).collect();
        for ino in files {
            self.publish_in(Span::one(ino.lock())).await;
        }
    }

    /// Gives up the turn locks of the files on which this mount neither has nor awaits an advisory lock.
    pub(crate) fn release_idle_turn_locks(&self) {
        let idle: Vec<InodeNo> = {
            let advisory = &self.ctx.state.lock().advisory;
            advisory.turn_locks.iter().copied().filter(|ino| !advisory.has_file(*ino)).collect()
        };
        let Some(this) = self.weak_self.upgrade().filter(|_| !idle.is_empty()) else { return };
        self.ctx.world.spawn("release turn locks", async move {
            for ino in idle {
                // After an error, the lock ends with the session.
                let _ = this.ctx.locks.give_up(turn_lock(ino)).await;
            }
        });
    }
}
