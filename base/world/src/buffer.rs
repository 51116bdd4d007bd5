//! A process-wide pool of large I/O buffers.
//!
//! The allocator returns freed buffers of this size to the kernel, so each new one costs a page
//! fault and a cleared page for every 4 KiB. That is more than the copy that fills the buffer. The
//! pool reuses its buffers, and asks for huge pages, which are also cheaper for direct I/O.

pub(crate) mod pool;
mod slab;

use std::ops::{Deref, DerefMut};

use bytes::Bytes;

pub use self::pool::limit_idle_buffers;
use self::{
    pool::{POOL, Pool},
    slab::Piece,
};

/// The alignment of pooled buffers in memory, which suits direct I/O.
pub const ALIGNMENT: usize = 4096;

/// Frees the pool's unused buffers if no buffer was requested since the previous call. A daemon
/// calls this about once a second.
pub fn release_if_unused() {
    POOL.release_if_unused();
}

/// A buffer of fixed length. A new buffer may hold the bytes of an earlier one, so the caller must
/// overwrite every byte that it passes on.
#[derive(Default)]
pub struct Buffer {
    pooled: Option<(&'static Pool, Piece)>,
    /// The memory of a buffer that is not pooled.
    own: Vec<u8>,
}

impl Buffer {
    /// Returns a buffer from the pool, or allocates one if `length` is not a pooled length.
    #[must_use]
    pub fn new(length: usize) -> Self {
        Self::pooled(length).unwrap_or_else(|| Self { pooled: None, own: vec![0; length] })
    }

    /// Returns a buffer from the pool, or `None` if `length` is not a pooled length or the pool cannot
    /// grow.
    #[must_use]
    pub fn pooled(length: usize) -> Option<Self> {
        Self::from_pool(&POOL, length)
    }

    fn from_pool(pool: &'static Pool, length: usize) -> Option<Self> {
        Some(Self { pooled: Some((pool, pool.take(length)?)), own: Vec::new() })
    }

    /// Makes the buffer immutable. Its memory returns to the pool with the last reference.
    #[must_use]
    pub fn freeze(mut self) -> Bytes {
        match self.pooled {
            Some(_) => Bytes::from_owner(self),
            None => std::mem::take(&mut self.own).into(),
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
        self.pooled.as_ref().map_or(&self.own, |(_, piece)| piece)
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.pooled.as_mut().map_or(&mut self.own, |(_, piece)| piece)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some((pool, piece)) = self.pooled.take() {
            pool.put(piece);
        }
    }
}

/// A buffer of at least `length` bytes, and less than twice as many. It is pooled if possible.
#[must_use]
pub fn at_least(length: usize) -> Buffer {
    Buffer::pooled(length.next_power_of_two()).unwrap_or_else(|| Buffer::new(length))
}

#[cfg(test)]
mod tests {
    use super::{pool::MIN_POOLED_BYTES, *};

    const MIB: usize = 1 << 20;

    #[test]
    fn memory_is_reused_after_the_last_reference() {
        static POOL: Pool = Pool::new();
        let mut buffer = Buffer::from_pool(&POOL, MIB).unwrap();
        assert_eq!((buffer.len(), buffer.as_ptr().addr() % ALIGNMENT), (MIB, 0));
        buffer.fill(7);
        let slice = buffer.freeze().slice(5..9);
        let other = Buffer::from_pool(&POOL, MIB).unwrap();
        assert_eq!(other[0], 0);
        drop(slice);
        assert_eq!(Buffer::from_pool(&POOL, MIB).unwrap()[0], 7);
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
