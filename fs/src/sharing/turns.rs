//! Turns: a mount that keeps using an exclusive lock delays its revocation briefly.

use std::time::Duration;

use lockservice::Mode;

use crate::{
    layout::geometry::InodeNo,
    sharing::{Sharing, state::loans::hints::Hint},
};

/// A turn ends after an interval with fewer than [`MIN_TURN_USES`] of the lock. A program that pauses
/// between its writes gains nothing from a turn, and its readers would wait.
const MIN_TURN_USES: u64 = 6;
/// The intervals in a turn. They grow with it, so that a slow machine passes the check too.
const CHECKS_PER_TURN: u32 = 8;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(1);

impl Sharing {
    /// Precedes the revocation of the lock of `ino` alone, or its downgrade to `keep`.
    pub(crate) async fn before_revocation(&self, ino: InodeNo, keep: Option<Mode>) {
        self.finish_turn(ino).await;
        if keep.is_none() && self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_none() {
            self.ctx.state.lock().loan_hints.set(
                ino,
                Hint::WriterComing,
                self.ctx.world.clock.now(),
            );
        }
    }

    /// Delays the revocation of an exclusive lock while this mount has a turn and keeps using it.
    async fn finish_turn(&self, ino: InodeNo) {
        let Some(turn) = self.policy.turn(ino) else { return };
        let name = ino.lock();
        let clock = &self.ctx.world.clock;
        let end = clock.now() + turn;
        let first = self.ctx.state.lock().turns.uses(name);
        let mut seen = first;
        while clock.now() < end {
            clock.sleep(MIN_CHECK_INTERVAL.max(turn / CHECKS_PER_TURN)).await;
            let turns = &mut self.ctx.state.lock().turns;
            let uses = turns.uses(name);
            if uses < first + MIN_TURN_USES {
                turns.on_unused_turn(name);
            }
            if uses < std::mem::replace(&mut seen, uses) + MIN_TURN_USES {
                return;
            }
        }
    }
}
