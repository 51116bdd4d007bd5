//! The memory of pooled buffers: anonymous mappings of the size of a huge page.

#![expect(unsafe_code, reason = "the allocator offers no control over huge pages")]

use std::{
    ffi::c_void,
    ops::{Deref, DerefMut},
    ptr, slice,
    sync::Arc,
};

use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

const SLAB_BYTES: usize = 2 << 20;

/// A mapping of [`SLAB_BYTES`], aligned to that size. It ends with its last [`Piece`].
struct Slab(*mut c_void);

// SAFETY: a slab itself never accesses its memory.
unsafe impl Send for Slab {}
// SAFETY: as above.
unsafe impl Sync for Slab {}

impl Slab {
    fn map() -> Option<Self> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses an unused range, and the other calls stay within that range.
        unsafe {
            let mapping =
                mmap_anonymous(ptr::null_mut(), 2 * SLAB_BYTES, access, MapFlags::PRIVATE).ok()?;
            // Mappings grow downwards, so the highest aligned part joins the previous slab.
            let before = SLAB_BYTES - mapping.addr() % SLAB_BYTES;
            let start = mapping.byte_add(before);
            // A failure wastes only addresses. Without huge pages the slab has small ones.
            let _ = munmap(mapping, before);
            let _ = munmap(start.byte_add(SLAB_BYTES), SLAB_BYTES - before);
            let _ = madvise(start, SLAB_BYTES, Advice::LinuxHugepage);
            Some(Self(start))
        }
    }
}

impl Drop for Slab {
    fn drop(&mut self) {
        // SAFETY: no piece is left. After a failure the memory is at least returned.
        let _ = unsafe {
            munmap(self.0, SLAB_BYTES)
                .or_else(|_| madvise(self.0, SLAB_BYTES, Advice::LinuxDontNeed))
        };
    }
}

/// A part of a slab that no other piece overlaps.
pub(super) struct Piece {
    slab: Arc<Slab>,
    offset: usize,
    length: usize,
}

impl Piece {
    /// Maps a slab, and divides it into pieces of `length`. Returns none if the kernel refuses.
    pub(super) fn divide_new_slab(length: usize) -> Vec<Self> {
        let Some(slab) = Slab::map().map(Arc::new) else { return Vec::new() };
        let piece = |index| Self { slab: Arc::clone(&slab), offset: index * length, length };
        (0..SLAB_BYTES / length).map(piece).collect()
    }

    fn start(&self) -> *mut c_void {
        self.slab.0.wrapping_byte_add(self.offset)
    }
}

/// Returns the piece's memory to the kernel, so that one piece in use does not keep its whole slab.
impl Drop for Piece {
    fn drop(&mut self) {
        if Arc::strong_count(&self.slab) == 1 {
            return;
        }
        // SAFETY: the first call changes no bytes, and the second only those of this piece. With pages
        // larger than a piece it would reach further, so it is skipped.
        unsafe {
            // The kernel would otherwise fill the gap again to form a huge page.
            let _ = madvise(self.slab.0, SLAB_BYTES, Advice::LinuxNoHugepage);
            if self.length.is_multiple_of(rustix::param::page_size()) {
                let _ = madvise(self.start(), self.length, Advice::LinuxDontNeed);
            }
        }
    }
}

impl Deref for Piece {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range is mapped, was initialized by the kernel, and belongs to this piece alone.
        unsafe { slice::from_raw_parts(self.start().cast(), self.length) }
    }
}

impl DerefMut for Piece {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as for `deref`.
        unsafe { slice::from_raw_parts_mut(self.start().cast(), self.length) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_piece_returns_its_own_memory_only() {
        let mut pieces = Piece::divide_new_slab(128 << 10);
        pieces.iter_mut().zip(1..).for_each(|(piece, number)| piece.fill(number));
        let kept = pieces.remove(5);
        drop(pieces);
        let mut resident = vec![0_u8; SLAB_BYTES / rustix::param::page_size()];
        // SAFETY: the slab is mapped, and the vector has a byte for each of its pages.
        assert_eq!(unsafe { libc::mincore(kept.slab.0, SLAB_BYTES, resident.as_mut_ptr()) }, 0);
        assert_eq!(resident.iter().filter(|page| **page & 1 == 1).count(), resident.len() / 16);
        assert!(kept.iter().all(|byte| *byte == 6));
    }
}
