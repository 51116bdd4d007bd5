//! Deprecated aliases for names that an earlier release exported.

use std::time::Duration;

#[doc(hidden)]
pub use lockservice::advisory::LockOwner as Claimant;

use crate::{
    ByteRange, CurrentSize, Entry, Error, Fs, InodeNo, LockOutcome, LockOwner, LockRequest,
    MAX_IO_PAUSE, Stats, WaitMode,
    journal::{Journal, Purpose},
    layout::record::Lsn,
};

#[doc(hidden)]
pub mod log {
    pub use crate::journal::Purpose;
    use crate::journal::{Journal, RING_BYTES};

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Journal`")]
    pub type Log = Journal;

    #[doc(hidden)]
    pub use crate::journal::AppendError as Refused;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `RING_BYTES`")]
    pub const RING: u64 = RING_BYTES;
}

#[doc(hidden)]
#[deprecated(note = "renamed to `Stats`")]
pub type Numbers = Stats;

#[doc(hidden)]
#[deprecated(note = "renamed to `CurrentSize`")]
pub type SizeNow<'a> = CurrentSize<'a>;

#[doc(hidden)]
#[deprecated(note = "renamed to `MAX_IO_PAUSE`")]
pub const HELD_BACK: Duration = MAX_IO_PAUSE;

#[doc(hidden)]
#[deprecated(note = "renamed to `LockRequest`")]
pub type Claim = LockRequest;

#[doc(hidden)]
pub use crate::LockOutcome as Claimed;

#[doc(hidden)]
pub use crate::WaitMode as Patience;

#[doc(hidden)]
#[deprecated(note = "renamed to `ByteRange`")]
pub type Stretch = ByteRange;

impl Fs {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `stats`")]
    #[must_use]
    pub fn numbers(&self) -> Stats {
        self.stats()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `take_writeback_error`")]
    pub fn told(&self, ino: InodeNo) -> Result<(), Error> {
        self.take_writeback_error(ino)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `note_lost_mmap_write`")]
    pub fn mourn(&self) {
        self.note_lost_mmap_write();
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `wait_until_failed`")]
    pub async fn over(&self) -> bool {
        self.wait_until_failed().await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `kill_privileges`")]
    pub async fn strip(&self, ino: InodeNo, bits: bool) -> Result<bool, Error> {
        self.kill_privileges(ino, bits).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `adopt_orphans`")]
    pub async fn adopt_left(&self) -> Result<(), Error> {
        self.adopt_orphans().await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `advisory_lock`")]
    pub async fn claim_lock(
        &self,
        claim: LockRequest,
        patience: WaitMode,
        back: impl Future<Output = ()> + Send,
    ) -> Result<LockOutcome, Error> {
        self.advisory_lock(claim, patience, back).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `release_advisory_locks`")]
    pub async fn give_up_locks(&self, ino: InodeNo, by: LockOwner) -> Result<(), Error> {
        self.release_advisory_locks(ino, by).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `may_have_dirty_mappings`")]
    #[must_use]
    pub fn may_be_stored_to(&self, ino: InodeNo) -> bool {
        self.may_have_dirty_mappings(ino)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `cached_size`")]
    #[must_use]
    pub fn size_of(&self, ino: InodeNo) -> Option<u64> {
        self.cached_size(ino)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `getattr_for_read`")]
    pub async fn getattr_to_read(&self, ino: InodeNo) -> Result<Entry, Error> {
        self.getattr_for_read(ino).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `sync_metadata`")]
    pub async fn sync_names(&self) -> Result<(), Error> {
        self.sync_metadata().await
    }
}

impl Journal {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `commit`")]
    pub async fn push(&self, lsn: Lsn) -> Result<(), Error> {
        self.commit(lsn).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `committed`")]
    #[must_use]
    pub fn pushed(&self) -> Lsn {
        self.committed()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `available`")]
    #[must_use]
    pub fn room(&self, purpose: Purpose) -> u64 {
        self.available(purpose)
    }
}
