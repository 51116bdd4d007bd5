//! Takes and checks locks in agreement with the gates of revocations.

use lockservice::{Mode, Pin, Span};
use world::Time;

use crate::{context::Context, error::Error, layout::geometry::InodeNo, state::State};

impl Context {
    /// Whether it is certain that no other mount has `ino` open.
    pub(crate) fn is_sole_user(&self, ino: InodeNo) -> bool {
        self.locks.granted(ino.open_lock(), Mode::Exclusive).is_some()
    }

    /// Whether `ino` is held exclusively, and is not being revoked.
    pub(crate) fn keeps_lock(&self, state: &State, ino: InodeNo) -> bool {
        self.locks.held(ino.lock(), Mode::Exclusive).is_some()
            && !state.gates.blocks(ino.lock(), Mode::Exclusive)
    }

    /// Waits until all of `span` is held in `mode`, then lifts the gates that finished revocations
    /// left there. Gates outside `span` stay, even under the same grant: those locks may still be
    /// in the process of being released, and two mounts could then change one object.
    pub(crate) async fn acquire(&self, span: Span, mode: Mode) -> Result<Pin, Error> {
        let pin = self.locks.acquire(span, span, mode).await?;
        self.state.lock().gates.lift(span, pin.held.mode);
        Ok(pin)
    }

    /// As [`Self::acquire`] in exclusive mode, but returns `None` instead of waiting for other
    /// holders.
    pub(crate) async fn try_acquire(&self, span: Span) -> Result<Option<Pin>, Error> {
        let pin = self.locks.try_acquire(span, Mode::Exclusive).await?;
        if let Some(pin) = &pin {
            self.state.lock().gates.lift(span, pin.held.mode);
        }
        Ok(pin)
    }

    /// The time until which a reply that was computed under the current locks may be cached.
    pub(crate) fn valid_until(&self) -> Time {
        self.locks.valid_until().min(self.world.clock.now() + self.config.keep_at_most)
    }
}
