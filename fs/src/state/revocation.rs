//! The state transitions and queries of a lock revocation. `revoke` performs its I/O.

use lockservice::{Mode, Name, Span};
use world::Time;

use crate::{
    layout::{geometry::InodeNo, inode::FileType, span::inodes_in},
    state::{State, contention::Sighting, gates::GateId},
};

/// A revocation in progress, and the facts that decide its steps.
pub(crate) struct Revocation {
    /// The gate that keeps operations away from the span.
    pub gate: GateId,
    /// The mount is closing, so it has no kernel cache and no advisory locks to preserve.
    pub is_closing: bool,
    /// A file under the span may be mapped for writing.
    pub has_mappings: bool,
    /// This revocation revealed that another mount is scanning files that this mount wrote.
    pub scan_detected: bool,
}

impl State {
    /// Starts to revoke `span`, or to downgrade it to `keep`. Returns `None` if the mount has
    /// stopped, in which case nothing is cached.
    pub(crate) fn begin_revocation(
        &mut self,
        span: Span,
        keep: Option<Mode>,
        now: Time,
    ) -> Option<Revocation> {
        if self.status.is_stopped() {
            return None;
        }
        self.counters.revocations += 1;
        if let Some(ino) = InodeNo::of_lock(span.start())
            && span == Span::one(ino.lock())
        {
            let sighting = self.cache.inode(ino).map(|cached| Sighting {
                ctime: cached.inode.ctime,
                is_directory: cached.inode.file_type() == Some(FileType::Directory),
                is_read_exclusively: cached.size > 0 && self.open_files.is_mapped(ino),
            });
            self.contention.record_revocation(ino, sighting, now);
        }
        self.prefetch.entry_locks.reset();
        if let Some(inodes) = inodes_in(span) {
            self.prefetch.upgrades.on_revocation(inodes);
        }
        self.borrowed.end_streak();
        if self.open_files.any_open_in(span) {
            self.prefetch.open_file_locks.reset();
        }
        let scan_detected = self.scans.record(span, |ino| {
            self.cache.inode(ino).is_some_and(|cached| cached.changed || cached.needs_write_back())
                || self.journal.image(ino.address()).is_some()
        });
        Some(Revocation {
            gate: self.gates.open(span, keep),
            is_closing: self.status.is_closing(),
            has_mappings: self.open_files.any_mapped_in(span),
            scan_detected,
        })
    }

    /// The files under `span` that need write-back.
    pub(crate) fn dirty_in(&self, span: Span) -> Vec<InodeNo> {
        self.writeback.files_in(&self.cache, span)
    }

    /// Whether write-back of a file under `span` has failed for lack of space.
    pub(crate) fn hit_enospc_in(&self, span: Span) -> bool {
        let hit_enospc = |ino| self.cache.inode(ino).is_some_and(|cached| cached.hit_enospc);
        self.dirty_in(span).into_iter().any(hit_enospc)
    }

    /// Whether `span` has no busy inode, no unsettled write, no reserved extent, no bitmap that
    /// reclaim will change, and no forwarded record that the kernel may lack.
    pub(crate) fn is_idle(&self, span: Span) -> bool {
        let has_busy_inode = || {
            inodes_in(span).is_some_and(|range| self.cache.inodes_in(range).any(|(_, it)| it.busy))
        };
        !self.reclaim.is_freeing(span)
            && !self.served_appends.is_invalidating(span)
            && (self.writeback.is_idle() || !has_busy_inode())
            && !self.stalls.has_detached_in(span)
            && !self.allocator.has_reservations_in(span)
    }

    /// Whether a running mount has journaled changes under `span` that are not checkpointed.
    pub(crate) fn needs_checkpoint(&self, span: Span) -> bool {
        !self.status.is_stopped() && self.journal.needs_checkpoint(span)
    }

    /// Drops everything that is cached under `span`.
    pub(crate) fn drop_span(&mut self, span: Span) {
        if let Some(range) = inodes_in(span) {
            self.cache.remove_packed_in(range.clone());
            let inos: Vec<InodeNo> = self.cache.inodes_in(range).map(|(ino, _)| ino).collect();
            inos.into_iter().for_each(|ino| self.drop_inode(ino));
        }
        // The first lock of a segment protects its bitmaps.
        let last = Name(span.end().0 - 1);
        if span.contains(Name::new(last.kind(), last.segment(), 0)) {
            let is_reserved = self.allocator.has_reservations_in(span);
            assert!(!is_reserved, "a segment was released with a reserved extent");
            self.cache.remove_bitmaps(span);
            self.allocator.drop_segments(span);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        layout::geometry::{ExtentKind, SegmentNo},
        space::state::BitmapBit,
    };

    /// If the bitmap were released first, the freed inode's bits would stay set.
    #[test]
    fn reclaim_delays_bitmap_revocation() {
        let lock = SegmentNo::new(3).unwrap().inode_map_lock();
        let mut state = State::new();
        assert!(state.is_idle(Span::one(lock)));
        state.reclaim.begin_freeing([lock].into());
        assert!(!state.is_idle(Span::one(lock)));
        assert!(state.is_idle(Span::one(Name(lock.0 + 1))));
    }

    /// The segment's next owner could otherwise allocate an extent that is being written.
    #[test]
    fn reservation_pins_an_earlier_segment() {
        let [old, new] = [3, 4].map(|number| SegmentNo::new(number).unwrap());
        let mut state = State::new();
        let reserved = BitmapBit { bitmap: old.extent_bitmap(ExtentKind::Data, 0), bit: 7 };
        state.allocator.apply(vec![reserved], Vec::new());
        state.allocator.use_space_segment(new, crate::search::Search::default());
        assert!(!state.is_idle(Span::one(old.space_lock())));
        assert!(state.is_idle(Span::one(new.space_lock())));
    }
}
