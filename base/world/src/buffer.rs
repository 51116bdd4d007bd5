//! A process-wide pool of large I/O buffers.
//!
//! The allocator returns freed buffers of this size to the kernel, so each new one costs a page
//! fault and a cleared page for every 4 KiB. That is more than the copy that fills the buffer.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use parking_lot::Mutex;

/// The alignment of pooled buffers in memory, which suits direct I/O.
pub const ALIGNMENT: usize = 4096;
/// The pooled lengths are the powers of two from this one on. Other lengths are not rounded up, so
/// that callers can account for memory by length.
const MIN_POOLED_BYTES: usize = 128 << 10;
/// The number of pooled lengths. The largest is 1 MiB.
const CLASSES: usize = 4;
/// Limit on the memory in unused buffers.
const MAX_IDLE_BYTES: usize = 32 << 20;

static POOL: Pool = Pool::new();

struct Pool(Mutex<Idle>);

/// The unused buffers of a pool.
struct Idle {
    by_class: [Vec<Vec<u8>>; CLASSES],
    bytes: usize,
    /// A buffer was requested since the last [`Pool::release_if_unused`].
    used: bool,
}

fn class_of(length: usize) -> Option<usize> {
    let class = (length / MIN_POOLED_BYTES).checked_ilog2()? as usize;
    (length.is_power_of_two() && class < CLASSES).then_some(class)
}

impl Pool {
    const fn new() -> Self {
        Self(Mutex::new(Idle { by_class: [const { Vec::new() }; CLASSES], bytes: 0, used: false }))
    }

    fn take(&'static self, length: usize) -> Option<Buffer> {
        let class = class_of(length)?;
        let reused = {
            let mut idle = self.0.lock();
            idle.used = true;
            idle.by_class[class].pop().inspect(|_| idle.bytes -= length)
        };
        let memory = reused.unwrap_or_else(|| vec![0; length + ALIGNMENT]);
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        Some(Buffer { memory, start, length, pool: Some(self) })
    }

    fn put(&self, memory: Vec<u8>, length: usize) {
        let mut idle = self.0.lock();
        if let Some(class) = class_of(length).filter(|_| idle.bytes + length <= MAX_IDLE_BYTES) {
            idle.bytes += length;
            idle.by_class[class].push(memory);
        }
    }

    fn release_if_unused(&self) {
        let mut idle = self.0.lock();
        if !std::mem::take(&mut idle.used) {
            idle.bytes = 0;
            let released = std::mem::take(&mut idle.by_class);
            // Freeing takes system calls, which must not delay other threads.
            drop(idle);
            drop(released);
        }
    }
}

/// Frees the pool's unused buffers if no buffer was requested since the previous call. A daemon
/// calls this about once a second.
pub fn release_if_unused() {
    POOL.release_if_unused();
}

/// A buffer of fixed length. A new buffer may hold the bytes of an earlier one, so the caller must
/// overwrite every byte that it passes on.
#[derive(Default)]
pub struct Buffer {
    memory: Vec<u8>,
    start: usize,
    length: usize,
    pool: Option<&'static Pool>,
}

impl Buffer {
    /// Returns a buffer from the pool, or allocates one if `length` is not a pooled length.
    #[must_use]
    pub fn new(length: usize) -> Self {
        Self::pooled(length).unwrap_or_else(|| Self {
            memory: vec![0; length],
            start: 0,
            length,
            pool: None,
        })
    }

    /// Returns a buffer from the pool, or `None` if `length` is not a pooled length.
    #[must_use]
    pub fn pooled(length: usize) -> Option<Self> {
        POOL.take(length)
    }

    /// Makes the buffer immutable. Its memory returns to the pool with the last reference.
    #[must_use]
    pub fn freeze(mut self) -> Bytes {
        match self.pool {
            Some(_) => Bytes::from_owner(self),
            None => std::mem::take(&mut self.memory).into(),
        }
    }
}

/// Copies `parts` into one buffer.
#[must_use]
pub fn concatenate(parts: &[impl AsRef<[u8]>]) -> Bytes {
    let parts = parts.iter().map(AsRef::as_ref);
    let Some(mut buffer) = Buffer::pooled(parts.clone().map(<[u8]>::len).sum()) else {
        return parts.collect::<Vec<_>>().concat().into();
    };
    let mut at = 0;
    for part in parts {
        buffer[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    buffer.freeze()
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(pool) = self.pool {
            pool.put(std::mem::take(&mut self.memory), self.length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn memory_is_reused_after_the_last_reference() {
        static POOL: Pool = Pool::new();
        let mut buffer = POOL.take(MIB).unwrap();
        assert_eq!((buffer.len(), buffer.as_ptr().addr() % ALIGNMENT), (MIB, 0));
        buffer.fill(7);
        let slice = buffer.freeze().slice(5..9);
        let other = POOL.take(MIB).unwrap();
        assert_eq!(other[0], 0);
        drop(slice);
        assert_eq!(POOL.take(MIB).unwrap()[0], 7);
    }

    #[test]
    fn idle_memory_is_limited_and_released() {
        static POOL: Pool = Pool::new();
        drop((0..100).map(|_| POOL.take(MIB)).collect::<Vec<_>>());
        POOL.release_if_unused();
        assert_eq!(POOL.0.lock().bytes, MAX_IDLE_BYTES);
        POOL.release_if_unused();
        assert!(POOL.0.lock().by_class.iter().all(Vec::is_empty));
    }

    #[test]
    fn any_length_concatenates() {
        for length in [0, 1, MIN_POOLED_BYTES, MIN_POOLED_BYTES + 1, MIB, 2 * MIB] {
            let parts = [vec![1; length / 3], vec![2; length - length / 3]];
            assert!(concatenate(&parts) == parts.concat(), "length {length}");
            assert_eq!(Buffer::new(length).freeze().len(), length);
        }
    }
}
