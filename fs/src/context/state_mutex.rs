//! The mutex around a mount's state. It measures how long it is held, which limits one mount on any
//! number of cores.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use world::{Clock, Time};

use crate::state::State;

/// One acquisition in this many is timed, because reading the clock is not free.
const SAMPLING: u32 = 16;

pub(crate) struct StateMutex {
    clock: Arc<dyn Clock>,
    inner: Mutex<Measured>,
}

struct Measured {
    state: State,
    /// Selects the samples. A counter would be in step with the acquisitions of one operation.
    random: u32,
    held: Duration,
}

pub(crate) struct StateGuard<'a> {
    inner: MutexGuard<'a, Measured>,
    sample: Option<(&'a dyn Clock, Time)>,
}

impl StateMutex {
    pub(crate) fn new(clock: Arc<dyn Clock>, state: State) -> Self {
        Self { clock, inner: Mutex::new(Measured { state, random: 0, held: Duration::ZERO }) }
    }

    pub(crate) fn lock(&self) -> StateGuard<'_> {
        let mut inner = self.inner.lock();
        // A linear congruential generator, whose high bits are the good ones.
        inner.random = inner.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let is_sampled = inner.random <= u32::MAX / SAMPLING;
        StateGuard { inner, sample: is_sampled.then(|| (&*self.clock, self.clock.now())) }
    }

    /// An estimate of the total time for which the mutex was held.
    pub(crate) fn held(&self) -> Duration {
        self.inner.lock().held
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if let Some((clock, acquired)) = self.sample {
            self.inner.held += clock.now().since(acquired) * SAMPLING;
        }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.inner.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.inner.state
    }
}
