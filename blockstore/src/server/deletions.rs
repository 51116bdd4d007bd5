//! Tracks the deletions whose space only garbage collection frees, so that the map refuses no writer
//! meanwhile.

use parking_lot::Mutex;

/// Counts the discards at this head and the changes of the catalog.
#[derive(Default)]
pub(super) struct Deletions(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    made: u64,
    collected: u64,
    /// The value of `collected` at the last heartbeat.
    reported: u64,
}

impl Deletions {
    pub(super) fn note(&self) {
        self.0.lock().made += 1;
    }

    /// Call this before a round of collection. Call the result if the round has succeeded.
    pub(super) fn begin_round(&self) -> impl FnOnce() {
        let made = self.0.lock().made;
        move || self.0.lock().collected = made
    }

    /// Whether the map should expect more space. That holds for one heartbeat after the collection too,
    /// because the other members of the chain may have sent theirs before it ended.
    pub(super) fn report(&self) -> bool {
        let counts = &mut *self.0.lock();
        std::mem::replace(&mut counts.reported, counts.collected) < counts.made
    }
}
