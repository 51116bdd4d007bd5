//! The rules of a secured cluster that join the lock service, the volume map and the file system,
//! which do not depend on each other in this way.

use blockstore::Fence;
use fs::layout::geometry::{LOCK_INODES, LOCK_OPENS, LOCK_VOLUME};
use lockservice::{Name, SessionId, Table, server::ReadOnlyLocks};

/// The lock that keeps out the writers of a raw volume while it is held exclusively, as in the restore
/// of any volume. An export that pauses for snapshots holds it shared, and so does a snapshot.
pub const LOCK_RAW_WRITER: Name = Name::new(7, 0, 0);

/// The locks that a read-only mount needs. Writers take journals, space segments and inode segments
/// without waiting, so readers may not lock the first two and must give up the third.
pub const READ_ONLY_LOCKS: ReadOnlyLocks =
    ReadOnlyLocks { lockable: &[LOCK_VOLUME, LOCK_INODES, LOCK_OPENS], revocable: &[LOCK_INODES] };

/// The node that may fence `session` according to `table`, the home shard's lock table.
#[must_use]
pub fn recovering_node(table: &Table, session: Fence) -> Option<u64> {
    table.recoverer_of(SessionId(session.0))?.node()
}
