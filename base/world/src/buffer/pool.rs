//! Keeps unused buffers for reuse, up to a limit.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::slab::Piece;

/// The pooled lengths are the powers of two from this one on. Other lengths are not rounded up, so
/// that callers can account for memory by length.
pub(super) const MIN_POOLED_BYTES: usize = 128 << 10;
/// The number of pooled lengths. The largest is 1 MiB.
const CLASSES: usize = 4;
/// The limit on the memory in unused buffers, unless the process sets another.
const DEFAULT_IDLE_BYTES: usize = 32 << 20;

pub(super) static POOL: Pool = Pool::new();

pub(super) struct Pool(Mutex<Idle>);

/// The unused buffers of a pool.
struct Idle {
    /// The most recently used ones are last.
    by_class: [VecDeque<Piece>; CLASSES],
    bytes: usize,
    /// The bytes of the buffers that are in use.
    lent: usize,
    /// Unused buffers may take this much, or what those in use leave of `budget` if that is more.
    min_limit: usize,
    budget: usize,
    /// A buffer was requested since the last [`Pool::release_if_unused`].
    used: bool,
}

impl Idle {
    fn limit(&self) -> usize {
        self.budget.saturating_sub(self.lent).max(self.min_limit)
    }

    fn add(&mut self, piece: Piece) {
        if let Some(class) = class_of(piece.len()) {
            self.bytes += piece.len();
            self.by_class[class].push_back(piece);
        }
    }

    /// Removes old buffers until at most `limit` bytes are left. The caller drops them after it has
    /// unlocked the pool, because that takes system calls.
    #[must_use]
    fn shrink_to(&mut self, limit: usize) -> Vec<Piece> {
        let mut removed = Vec::new();
        let total =
            |class: &&mut VecDeque<Piece>| class.len() * class.front().map_or(0, |it| it.len());
        while self.bytes > limit
            && let Some(piece) =
                self.by_class.iter_mut().max_by_key(total).and_then(VecDeque::pop_front)
        {
            self.bytes -= piece.len();
            removed.push(piece);
        }
        removed
    }
}

fn class_of(length: usize) -> Option<usize> {
    let class = (length / MIN_POOLED_BYTES).checked_ilog2()? as usize;
    (length.is_power_of_two() && class < CLASSES).then_some(class)
}

/// Limits the memory in unused buffers of this process to `spare` plus what is returned from now on, but to
/// no less than `at_least`. Frees what exceeds the limit.
pub fn limit_idle_buffers(at_least: usize, spare: usize) {
    POOL.set_limit(at_least, spare);
}

impl Pool {
    pub(super) const fn new() -> Self {
        let by_class = [const { VecDeque::new() }; CLASSES];
        Self(Mutex::new(Idle {
            by_class,
            bytes: 0,
            lent: 0,
            min_limit: DEFAULT_IDLE_BYTES,
            budget: 0,
            used: false,
        }))
    }

    pub(super) fn take(&self, length: usize) -> Option<Piece> {
        let class = class_of(length)?;
        {
            let mut idle = self.0.lock();
            idle.used = true;
            if let Some(piece) = idle.by_class[class].pop_back() {
                idle.bytes -= length;
                idle.lent += length;
                return Some(piece);
            }
        }
        let mut pieces = Piece::divide_new_slab(length).into_iter();
        let first = pieces.next()?;
        let mut idle = self.0.lock();
        idle.lent += length;
        pieces.rev().for_each(|piece| idle.add(piece));
        Some(first)
    }

    pub(super) fn put(&self, piece: Piece) {
        let _excess = {
            let idle = &mut *self.0.lock();
            idle.lent -= piece.len();
            idle.add(piece);
            idle.shrink_to(idle.limit())
        };
    }

    fn set_limit(&self, at_least: usize, spare: usize) {
        let _excess = {
            let idle = &mut *self.0.lock();
            (idle.min_limit, idle.budget) = (at_least, idle.lent.saturating_add(spare));
            idle.shrink_to(idle.limit())
        };
    }

    pub(super) fn release_if_unused(&self) {
        let _unused = {
            let mut idle = self.0.lock();
            let was_used = std::mem::take(&mut idle.used);
            idle.shrink_to(if was_used { usize::MAX } else { 0 })
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn use_at_once(pool: &Pool, count: usize, length: usize) {
        let pieces: Vec<Piece> = (0..count).map(|_| pool.take(length).unwrap()).collect();
        pieces.into_iter().for_each(|piece| pool.put(piece));
    }

    #[test]
    fn idle_memory_is_limited_and_released() {
        let pool = Pool::new();
        use_at_once(&pool, 100, MIB);
        pool.release_if_unused();
        assert_eq!(pool.0.lock().bytes, DEFAULT_IDLE_BYTES);
        pool.set_limit(4 * MIB, 0);
        assert_eq!(pool.0.lock().bytes, 4 * MIB);
        pool.release_if_unused();
        assert!(pool.0.lock().by_class.iter().all(VecDeque::is_empty));
    }

    #[test]
    fn buffers_in_use_may_return_within_the_budget() {
        let pool = Pool::new();
        let in_use: Vec<Piece> = (0..10).map(|_| pool.take(MIB).unwrap()).collect();
        pool.set_limit(MIB, 4 * MIB);
        use_at_once(&pool, 20, MIB);
        assert_eq!(pool.0.lock().bytes, 4 * MIB);
        in_use.into_iter().for_each(|piece| pool.put(piece));
        assert_eq!(pool.0.lock().bytes, 14 * MIB);
    }

    #[test]
    fn unused_length_makes_room_for_another() {
        let pool = Pool::new();
        use_at_once(&pool, 100, MIB);
        use_at_once(&pool, 16, MIN_POOLED_BYTES);
        assert_eq!(pool.0.lock().by_class.each_ref().map(VecDeque::len), [16, 0, 0, 30]);
    }
}
