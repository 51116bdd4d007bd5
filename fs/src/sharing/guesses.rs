//! Holds a directory's exclusive lock from a lookup until the change that is expected to follow
//! (`docs/internals/sharing.md#upgrades`).

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::future::{maybe_done, select};
use lockservice::{Pin, Span};
use tokio::sync::oneshot;

use crate::{layout::geometry::InodeNo, sharing::Sharing, turn::MAX_TURN};

/// The longest time for which a guess keeps other mounts waiting.
const MAX_HOLD: Duration = Duration::from_secs(1);
/// The change has to read this many times as much of the directory as the call that made the guess.
const READS_PER_CHANGE: u32 = 4;

impl Sharing {
    /// Notes that a reader lacks the lock of `ino`. If the reader should take the exclusive lock, returns
    /// the argument for [`Self::hold_for_change`].
    pub(crate) fn guess_change(&self, ino: InodeNo) -> Option<oneshot::Receiver<()>> {
        let mut state = self.ctx.state.lock();
        if state.borrowed.get(ino).is_some() {
            return None;
        }
        state.changed_directories.note_miss(ino, self.ctx.world.clock.now())
    }

    /// Keeps `pin` until the directory `ino` is `changed`, or this mount needs another lock. If the change
    /// takes too long, gives the lock up, because a silent mount cannot forfeit an exclusive lock. The
    /// caller drops the result when its operation ends.
    pub(crate) fn hold_for_change(
        &self,
        ino: InodeNo,
        pin: Pin,
        changed: oneshot::Receiver<()>,
    ) -> oneshot::Sender<()> {
        let (operation, has_ended) = oneshot::channel();
        let ctx = Arc::clone(&self.ctx);
        let lock_needed = Arc::clone(&ctx.signals.lock_needed).notified_owned();
        self.ctx.world.spawn("guessed lock", async move {
            let (world, granted) = (&ctx.world, ctx.world.clock.now());
            let mut is_wrong = pin!(maybe_done(async {
                let _ = world.until(granted + MAX_HOLD, has_ended).await;
                let hold = MAX_TURN + world.clock.now().since(granted) * (1 + READS_PER_CHANGE);
                world.until(granted + hold.min(MAX_HOLD), changed).await.is_err()
            }));
            select(is_wrong.as_mut(), pin!(lock_needed)).await;
            drop(pin);
            is_wrong.as_mut().await;
            if is_wrong.take_output() == Some(true) {
                ctx.state.lock().changed_directories.note_wrong_guess(ino);
                // After an error the lock merely stays.
                let _ = ctx.locks.give_up(Span::one(ino.lock())).await;
            }
        });
        operation
    }
}
