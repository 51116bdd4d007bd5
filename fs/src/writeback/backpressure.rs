//! The waits of operations for write-back: for room in the cache, and for one file's job to end.
//! How much dirty data is allowed is decided in `throttle`.

use std::pin::pin;

use world::Time;

use crate::{
    error::Error,
    fs::Fs,
    layout::geometry::InodeNo,
    state::{State, throttle::hard_limit},
};

/// While this lives, background write-back starts no new job for these files. Otherwise a file that
/// is written continuously would be in a job again before the waiter had its turn.
pub(crate) struct WriteBackPause<'a> {
    fs: &'a Fs,
    inos: Vec<InodeNo>,
}

impl Drop for WriteBackPause<'_> {
    fn drop(&mut self) {
        let mut state = self.fs.state.lock();
        for ino in &self.inos {
            if let Some(count) = state.write_back_pauses.remove(ino).filter(|count| *count > 1) {
                state.write_back_pauses.insert(*ino, count - 1);
            }
        }
        self.fs.relieve(&mut state);
    }
}

impl Fs {
    pub(crate) fn pause_write_back(&self, inos: &[InodeNo]) -> WriteBackPause<'_> {
        let mut state = self.state.lock();
        for ino in inos {
            *state.write_back_pauses.entry(*ino).or_default() += 1;
        }
        WriteBackPause { fs: self, inos: inos.to_vec() }
    }

    /// Waits until one write is admitted.
    ///
    /// Only dirty data counts. Clean pages are evicted by the operations that need their memory, so
    /// a writer that waited for eviction would wait for itself.
    pub(crate) async fn make_room(&self) -> Result<(), Error> {
        let cap = self.config.cache_bytes;
        let round = self.state.lock().throttle.enqueue();
        self.settled(|state| {
            self.admit_writers(state);
            if state.throttle.round() > round {
                return true;
            }
            // The job that was writing the dirty files until now may have been an fsync's.
            if state.dirty.values().any(|(ino, _)| state.can_write_back(*ino)) {
                self.signals.data.notify_one();
            }
            // Files whose write-back failed do not drain, so only the hard limit applies.
            state.unwritten_cost() < hard_limit(cap) && state.all_dirty_files_failed()
        })
        .await
    }

    /// Admits the waiting writers if there is room. Called whenever dirty data may have shrunk.
    pub(crate) fn admit_writers(&self, state: &mut State) {
        if state.throttle.has_waiters()
            && state.throttle.has_room(state.unwritten_cost(), self.config.cache_bytes)
        {
            state.throttle.admit_waiters();
            self.signals.settled.notify_waiters();
        }
    }

    /// When write-back last brought file data to stable storage. A call that waits for write-back
    /// is slow rather than stuck as long as this advances.
    #[must_use]
    pub fn last_write_back_progress(&self) -> Option<Time> {
        self.state.lock().throttle.last_progress()
    }

    /// As [`Fs::in_time`], for `work` that may wait for write-back: every advance of write-back
    /// moves `deadline` to a full timeout later.
    ///
    /// The wait is still bounded. A flush covers all writes of the mount, so one write that is
    /// stuck stops the progress of all.
    pub(crate) async fn while_progressing<T>(
        &self,
        deadline: &mut Time,
        who: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let mut work = pin!(work);
        loop {
            let result = self.world.until(*deadline, &mut work).await;
            let extended = self.last_write_back_progress().map(|at| at + self.config.patience);
            let extended = extended.filter(|extended| *extended > *deadline);
            *deadline = extended.unwrap_or(*deadline);
            match result {
                Ok(result) => return result,
                Err(world::Elapsed) if extended.is_none() => return Err(Error::Late(who)),
                Err(world::Elapsed) => {}
            }
        }
    }
}

impl State {
    /// Whether files are to be written back before their time.
    pub(crate) fn data_presses(&self, cap: u64) -> bool {
        self.unwritten_cost() > self.throttle.background_threshold(cap)
    }

    /// Whether a write of `length` bytes must wait for [`Fs::make_room`].
    pub(crate) fn data_overflows(&self, length: u64, cap: u64) -> bool {
        !self.throttle.admitted && !self.throttle.has_room(self.unwritten_cost() + length, cap)
    }

    /// Whether background write-back may start a job for the dirty file `ino`.
    pub(crate) fn can_write_back(&self, ino: InodeNo) -> bool {
        self.inodes.get(&ino).is_some_and(|slot| !slot.writing && slot.failed.is_none())
            && !self.write_back_pauses.contains_key(&ino)
    }

    fn all_dirty_files_failed(&self) -> bool {
        let mut slots = self.dirty.values().filter_map(|(ino, _)| self.inodes.get(ino));
        slots.all(|slot| slot.failed.is_some() || slot.starved)
    }
}
