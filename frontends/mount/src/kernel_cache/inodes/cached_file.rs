//! What the kernel may have cached of one regular file (`docs/internals/kernel-caches.md#file-sizes`).
//!
//! The kernel pads a short READ with zeros, and a `read` copies from cached pages up to the cached
//! size. So that size must never exceed the offset from which a cached page differs from the file:
//!
//! - before the kernel learns a larger size, the invalid ranges below it are dropped;
//! - before a READ is answered short, the kernel's size is lowered to its end.
//!
//! The kernel also zeroes cached bytes beyond its size. So before a READ returns data, the size is
//! raised to the end of that data.

use world::Time;

use crate::{
    bug::Bug,
    kernel_cache::{range::FileRange, timing::REPLY_DELAY},
    saved::{SavedInode, SavedRange},
};

/// Identifies an invalid range. Later ones have larger numbers.
pub(crate) type RangeId = u64;

/// Bytes that the kernel may have cached, and that may differ from the file.
struct InvalidRange {
    id: RangeId,
    range: FileRange,
    state: RangeState,
    /// Whether a page that a READ fills may be wrong too, so that only an invalidation helps.
    outlasts_reads: bool,
}

/// What will remove an invalid range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RangeState {
    /// Nothing yet. It is invalidated when the kernel must learn a size beyond its start.
    Cached,
    /// An invalidation that has begun, or that follows a pending WRITE.
    Dropping,
    /// As `Dropping`. The kernel has replaced data with zeros there, which must not be written back.
    Zeroed,
    /// Only [`CachedFile::remove`]. The kernel may be about to zero the range, whichever page is
    /// cached then.
    Zeroing,
}

impl RangeState {
    const fn is_dropping(self) -> bool {
        matches!(self, Self::Dropping | Self::Zeroed)
    }
}

/// The progress of an append that the kernel has placed beyond the end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overshoot {
    Unanswered,
    Answered,
}

/// A size that the kernel takes whenever a caller receives its reply.
#[derive(Clone, Copy, Default)]
struct UnappliedSize {
    size: u64,
    /// The caller has received the reply by this time.
    until: Time,
    /// Whether the kernel takes this size even if its own is larger.
    can_lower: bool,
}

/// Bounds of the kernel's size of a file, and the ranges that it must not read.
#[derive(Default)]
pub(crate) struct CachedFile {
    /// A size that the kernel has for certain, even if it has discarded replies.
    min_size: Option<u64>,
    /// The lower bound before the first size hint since the last request under the inode's lock. The
    /// call behind the next such request may have read that size.
    raised_from: Option<u64>,
    /// A size that the kernel's does not exceed.
    max_size: u64,
    /// The largest size announced since [`CachedFile::begin_measurement`].
    announced: u64,
    unapplied: UnappliedSize,
    /// If `unapplied` comes from a direct write, the bytes before that size whose pages the kernel may
    /// still drop first. The kernel waits for each READ that has locked such a page.
    undropped_bytes: u32,
    overshoot: Option<Overshoot>,
    /// No `read` can have begun since the last overshoot, because the kernel has got no attributes.
    is_unread: bool,
    /// The number of requests that the kernel has sent under the inode's lock.
    serialized_requests: u64,
    /// Until when the latest of them may keep the kernel from sending write-back.
    blocks_write_back_until: Time,
    invalid: Vec<InvalidRange>,
    /// Whether a READ is lowering the kernel's size.
    pub(crate) is_lowering: bool,
    /// Whether no reply has carried the attributes since a revocation dropped them.
    pub(crate) lacks_attributes: bool,
}

impl CachedFile {
    /// The file's fields of a saved inode. No request may be in flight.
    pub(crate) fn save(&self) -> SavedInode {
        let save = |it: &InvalidRange| SavedRange {
            from: it.range.start(),
            to: it.range.end(),
            is_dropping: it.state.is_dropping(),
            is_zeroing: it.state == RangeState::Zeroing,
        };
        SavedInode {
            min_size: self.min_size,
            max_size: self.max_size,
            unapplied_size: self.unapplied.size,
            unapplied_until: self.unapplied.until.0,
            is_overshoot: self.overshoot.is_some(),
            blocks_write_back_until: self.blocks_write_back_until.0,
            invalid: self.invalid.iter().map(save).collect(),
            ..SavedInode::default()
        }
    }

    /// The inverse of [`Self::save`], without the invalid ranges.
    pub(crate) fn restore(saved: &SavedInode) -> Self {
        Self {
            min_size: saved.min_size,
            max_size: saved.max_size,
            unapplied: UnappliedSize {
                size: saved.unapplied_size,
                until: Time(saved.unapplied_until),
                can_lower: true,
            },
            overshoot: saved.is_overshoot.then_some(Overshoot::Answered),
            blocks_write_back_until: Time(saved.blocks_write_back_until),
            ..Self::default()
        }
    }

    /// Forgets the lower bound, because the kernel replaces its inode.
    pub(crate) fn reset_min_size(&mut self) {
        self.min_size = None;
    }

    pub(crate) fn min_size(&self) -> u64 {
        self.min_size.unwrap_or(0)
    }

    pub(crate) const fn max_size(&self) -> u64 {
        self.max_size
    }

    /// Notes that the kernel has at least `size`.
    pub(crate) fn confirm_size(&mut self, size: u64) {
        self.min_size = self.min_size.max(Some(size));
    }

    /// Notes that a size hint has taken effect. A reply that is applied later can still undo it.
    pub(crate) fn note_hint(&mut self, size: u64, now: Time) {
        let known = self.min_size();
        if size > known {
            self.raised_from = Some(self.raised_from.map_or(known, |from| from.min(known)));
        }
        let UnappliedSize { size: replied, until, can_lower } = self.unapplied;
        let may_be_undone = can_lower && now < until && !Bug::LateSetattrIgnored.is_enabled();
        self.confirm_size(if may_be_undone { size.min(replied) } else { size });
    }

    /// As [`Self::min_size`], without a direct write whose caller may not have received its reply.
    pub(crate) fn applied_size(&self, now: Time) -> u64 {
        let write = self.unapplied_write().filter(|(_, until)| now < *until);
        write.map_or(u64::MAX, |(range, _)| range.start()).min(self.min_size())
    }

    /// The bytes that a buffered write at `offset` may have zeroed, because it had read the kernel's size
    /// before a hint. Call this before [`Self::note_serialized_request`].
    pub(crate) fn gap_before_write(&self, offset: u64) -> Option<FileRange> {
        self.raised_from.filter(|from| *from < offset).map(|from| FileRange::new(from, offset))
    }

    /// Whether the kernel may be about to zero bytes before `end`, whatever a READ puts there.
    pub(crate) fn may_zero_before(&self, end: u64) -> bool {
        let is_cut = |it: &&InvalidRange| it.outlasts_reads || it.state == RangeState::Zeroing;
        self.invalid.iter().filter(is_cut).any(|it| it.range.start() < end)
    }

    /// Whether a range that was added before `next` is in the state [`RangeState::Zeroing`].
    pub(crate) fn is_zeroing(&self, next: RangeId) -> bool {
        self.invalid.iter().any(|it| it.state == RangeState::Zeroing && it.id < next)
    }

    /// The ranges in the state [`RangeState::Zeroed`].
    pub(crate) fn zeroed_ranges(&self) -> Vec<FileRange> {
        self.invalid.iter().filter(|it| it.state == RangeState::Zeroed).map(|it| it.range).collect()
    }

    /// Notes a size in a reply. The kernel takes the first one for certain, and may take any other.
    pub(crate) fn note_replied_size(&mut self, size: u64) {
        self.min_size = Some(self.min_size.map_or(size, |known| known.min(size)));
        self.is_unread = false;
        self.lacks_attributes = false;
        self.raise(size);
    }

    /// Notes a size that the kernel takes even if the inode is invalidated before the caller runs.
    pub(crate) fn note_unconditional_size(&mut self, size: u64, now: Time) {
        self.raise(size);
        self.unapplied = UnappliedSize { size, until: now + REPLY_DELAY, can_lower: false };
        self.undropped_bytes = 0;
    }

    /// As [`Self::note_unconditional_size`], for a reply with attributes, which can also lower the size.
    pub(crate) fn note_unconditional_attributes(&mut self, size: u64, now: Time) {
        self.note_unconditional_size(size, now);
        self.unapplied.can_lower = true;
    }

    /// As [`Self::note_unconditional_size`], for the reply to a direct write.
    pub(crate) fn note_direct_write(&mut self, range: FileRange, now: Time) {
        self.note_unconditional_size(range.end(), now);
        self.undropped_bytes = u32::try_from(range.len()).unwrap_or(u32::MAX);
        self.overshoot = self.overshoot.and(Some(Overshoot::Answered));
    }

    /// Makes new reads wait for the current write. Returns whether earlier ones may be running.
    pub(crate) const fn begin_overshoot(&mut self) -> bool {
        self.overshoot = Some(Overshoot::Unanswered);
        !std::mem::replace(&mut self.is_unread, true)
    }

    /// Identifies the write for which a `read` must wait. Once that is answered, also returns the size
    /// that the kernel will take.
    pub(crate) fn overshoot(&mut self, now: Time) -> Option<(u64, Option<u64>)> {
        self.is_unread = false;
        let size = (self.overshoot? == Overshoot::Answered).then_some(self.unapplied.size);
        (size.is_none() || now < self.unapplied.until).then_some((self.serialized_requests, size))
    }

    /// Notes that the kernel has taken the size of `write`.
    pub(crate) fn end_overshoot(&mut self, write: u64) {
        self.overshoot.take_if(|_| write == self.serialized_requests);
    }

    pub(crate) fn cancel_unanswered_overshoot(&mut self) {
        self.overshoot.take_if(|it| *it == Overshoot::Unanswered);
    }

    /// The range of a direct write that a READ may block, and until when such a READ can begin.
    pub(crate) fn unapplied_write(&self) -> Option<(FileRange, Time)> {
        let UnappliedSize { size, until, .. } = self.unapplied;
        let undropped = u64::from(self.undropped_bytes);
        assert!(undropped <= size, "a write begins before the file");
        (undropped > 0).then(|| (FileRange::new(size - undropped, size), until))
    }

    /// Notes that a READ is about to unlock `pages`. A write that it has blocked raises the kernel's
    /// size only now.
    pub(crate) fn note_read_end(
        &mut self,
        pages: FileRange,
        is_filled: bool,
        started: Time,
        now: Time,
    ) {
        let Some((write, until)) = self.unapplied_write() else { return };
        if started < until && pages.overlaps(write) {
            // A write that has waited for these pages does not come back to them. After a failure, the
            // kernel may lock them again first.
            let has_waited = is_filled && until <= now && pages.start() <= write.start();
            let from = if has_waited { pages.end().min(write.end()) } else { write.start() };
            self.note_direct_write(FileRange::new(from, write.end()), now);
        }
    }

    /// Notes a request that the kernel sends under the inode's lock. The previous one has been applied.
    pub(crate) fn note_serialized_request(&mut self) {
        self.unapplied = UnappliedSize::default();
        self.undropped_bytes = 0;
        self.serialized_requests += 1;
        self.raised_from = None;
        self.overshoot = None;
        self.blocks_write_back_until = Time::ZERO;
    }

    /// Notes until when a truncation may keep the kernel from sending write-back.
    pub(crate) const fn block_write_back(&mut self, until: Time) {
        self.blocks_write_back_until = until;
    }

    /// Identifies the request that may be blocking write-back.
    pub(crate) fn write_back_blocker(&self, now: Time) -> Option<u64> {
        (now < self.blocks_write_back_until).then_some(self.serialized_requests)
    }

    fn raise(&mut self, size: u64) {
        self.max_size = self.max_size.max(size);
        self.announced = self.announced.max(size);
    }

    /// Returns how much of `size` the kernel may learn now.
    pub(crate) fn announce(&mut self, size: u64) -> u64 {
        self.raise(size);
        if Bug::SizeOverPadding.is_enabled() {
            return size;
        }
        self.invalid.iter().map(|it| it.range.start()).fold(size, u64::min)
    }

    /// Returns the ranges that the caller must invalidate before the kernel may learn `size`.
    pub(crate) fn begin_dropping(&mut self, size: u64) -> Vec<FileRange> {
        let is_due =
            |it: &&mut InvalidRange| it.state == RangeState::Cached && it.range.start() < size;
        let begin = |it: &mut InvalidRange| {
            it.state = RangeState::Dropping;
            it.range
        };
        self.invalid.iter_mut().filter(is_due).map(begin).collect()
    }

    /// Whether the whole file must be invalidated, and nothing is doing so.
    pub(crate) fn is_all_invalid(&self) -> bool {
        self.invalid.iter().any(|it| it.range == FileRange::ALL && it.state == RangeState::Cached)
    }

    /// Whether an invalidation of some pages has yet to finish.
    pub(crate) fn is_dropping(&self) -> bool {
        self.invalid.iter().any(|it| it.state.is_dropping())
    }

    pub(crate) fn add(&mut self, id: RangeId, range: FileRange, state: RangeState) {
        // Most files never have a second range.
        self.invalid.reserve_exact(usize::from(self.invalid.is_empty()));
        self.invalid.push(InvalidRange { id, range, state, outlasts_reads: false });
    }

    /// Notes that the kernel will zero `range`, after any READ that has locked its page by then.
    pub(crate) fn note_cut(&mut self, id: RangeId, range: FileRange) {
        let state = RangeState::Cached;
        self.invalid.retain(|it| it.range != range || it.state != state);
        self.invalid.push(InvalidRange { id, range, state, outlasts_reads: true });
    }

    /// Notes a READ, before which the kernel has none of `pages`. Returns whether that removed a range.
    pub(crate) fn note_read(&mut self, pages: FileRange) -> bool {
        self.remove_within(pages, |it| !it.outlasts_reads)
    }

    pub(crate) fn remove(&mut self, id: RangeId) {
        self.invalid.retain(|it| it.id != id);
    }

    /// Notes that the kernel has dropped the pages in `pages` after the ranges before `next` were
    /// added. Returns whether that removed a range.
    pub(crate) fn note_dropped(&mut self, pages: FileRange, next: RangeId) -> bool {
        self.remove_within(pages, |it| it.id < next)
    }

    fn remove_within(&mut self, pages: FileRange, is_gone: impl Fn(&InvalidRange) -> bool) -> bool {
        let before = self.invalid.len();
        self.invalid.retain(|it| {
            !pages.covers(it.range) || !is_gone(it) || it.state == RangeState::Zeroing
        });
        self.invalid.len() < before
    }

    /// Notes that the kernel will fill `padding` with zeros. Refuses if it could then return them.
    pub(crate) fn try_pad(&mut self, id: RangeId, padding: FileRange) -> bool {
        let is_safe = self.max_size <= padding.start() || Bug::PaddingBelowSize.is_enabled();
        if is_safe {
            self.add(id, padding, RangeState::Cached);
        }
        is_safe
    }

    /// Notes that the kernel has copied a write into its pages, over any padding.
    pub(crate) fn note_buffered_write(&mut self, written: FileRange) {
        self.invalid.retain_mut(|it| {
            if it.state == RangeState::Cached && written.contains(it.range.start()) {
                it.range = FileRange::new(written.end().min(it.range.end()), it.range.end());
            }
            !it.range.is_empty()
        });
    }

    /// Call this before reading both the file's size and the kernel's.
    pub(crate) fn begin_measurement(&mut self, now: Time) {
        let is_unapplied = now < self.unapplied.until && !Bug::WriteAppliedAtOnce.is_enabled();
        self.announced = if is_unapplied { self.unapplied.size } else { 0 };
    }

    /// Lowers the upper bound. `size` is the larger of the two sizes that were read.
    pub(crate) fn finish_measurement(&mut self, size: u64) {
        self.max_size = size.max(self.announced);
        self.min_size = self.min_size.min(Some(size));
    }
}

#[cfg(test)]
mod tests {
    use world::Time;

    use super::{CachedFile, FileRange, REPLY_DELAY, RangeState};

    fn read_to_end(size: u64) -> CachedFile {
        let mut file = CachedFile::default();
        file.note_replied_size(size);
        assert!(file.try_pad(0, FileRange::new(size, 4096)));
        file
    }

    #[test]
    fn size_stays_below_padding_until_it_is_dropped() {
        let mut file = read_to_end(10);
        assert_eq!(file.announce(20), 10);
        assert_eq!(file.begin_dropping(20), [FileRange::new(10, 4096)]);
        assert_eq!(file.begin_dropping(20), []);
        assert!(
            !file.note_dropped(FileRange::new(0, 4096), 0),
            "this invalidation began before the READ"
        );
        assert!(!file.note_dropped(FileRange::new(4096, 8192), 1));
        assert!(file.note_dropped(FileRange::new(0, 4096), 1));
        assert_eq!(file.announce(20), 20);
    }

    #[test]
    fn read_that_an_append_overtook_is_refused() {
        let mut file = CachedFile::default();
        assert_eq!(file.announce(20), 20);
        assert!(
            !file.try_pad(0, FileRange::new(10, 4096)) && file.try_pad(0, FileRange::new(20, 4096))
        );
    }

    #[test]
    fn buffered_write_replaces_padding() {
        let mut file = read_to_end(10);
        file.note_buffered_write(FileRange::new(10, 30));
        assert_eq!(file.announce(40), 30);
        file.note_buffered_write(FileRange::new(30, 5000));
        assert_eq!(file.announce(5000), 5000);
    }

    #[test]
    fn invalidation_does_not_end_zeroing() {
        let mut file = CachedFile::default();
        file.add(0, FileRange::new(10, 4096), RangeState::Zeroing);
        file.note_dropped(FileRange::new(0, u64::MAX), 1);
        assert_eq!((file.announce(20), file.begin_dropping(20)), (10, vec![]));
        file.remove(0);
        assert_eq!(file.announce(20), 20);
    }

    #[test]
    fn write_that_a_read_has_blocked_raises_the_size_afterwards() {
        let (mut file, at) = (CachedFile::default(), |delays| Time::ZERO + REPLY_DELAY * delays);
        file.note_direct_write(FileRange::new(600, 800), at(0));
        let mut read = |started, ended| {
            file.begin_measurement(ended);
            file.finish_measurement(300);
            assert!(file.try_pad(0, FileRange::new(300, 4096)));
            file.note_read_end(FileRange::new(0, 4096), true, started, ended);
            file.max_size()
        };
        assert_eq!(read(at(0), at(2)), 800);
        assert_eq!(read(at(2), at(4)), 300, "the write waits only once for a page");
    }

    #[test]
    fn reads_wait_for_an_overshoot_and_delay_the_next() {
        let (mut file, now) = (read_to_end(2000), Time::ZERO);
        assert!(file.begin_overshoot());
        assert_eq!(file.overshoot(now + REPLY_DELAY), Some((0, None)));
        file.note_direct_write(FileRange::new(2000, 2010), now);
        assert_eq!(file.overshoot(now), Some((0, Some(2010))));
        assert_eq!(CachedFile::restore(&file.save()).overshoot(now), Some((0, Some(2010))));
        assert_eq!(file.overshoot(now + REPLY_DELAY), None);
        for was_read in [true, false] {
            file.note_serialized_request();
            assert_eq!(file.begin_overshoot(), was_read);
        }
        file.end_overshoot(1);
        assert_eq!(file.overshoot(now), Some((2, None)));
    }

    #[test]
    fn measurement_includes_sizes_that_the_kernel_may_still_take() {
        let mut file = CachedFile::default();
        file.note_unconditional_size(100, Time::ZERO);
        file.begin_measurement(Time::ZERO);
        file.finish_measurement(10);
        assert_eq!(file.max_size(), 100);
        file.begin_measurement(Time::ZERO + REPLY_DELAY);
        file.announce(50);
        file.finish_measurement(10);
        assert_eq!(file.max_size(), 50);
    }
}
