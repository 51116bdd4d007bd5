//! The rule for pruning fences. It joins the lock service and the volume map, which do not depend
//! on each other.

use blockstore::protocol::link::FenceWatermark;
use lockservice::Table;

/// The sessions that have ended permanently according to `table`, the home shard's lock table. The
/// volume map can replace their individual fences with this watermark.
///
/// Session IDs are never reused, so an issued ID that the table no longer lists cannot return.
#[must_use]
pub fn fence_watermark(table: &Table) -> FenceWatermark {
    let (newest, listed) = table.known_sessions();
    FenceWatermark::up_to_except(newest.0, listed.map(|session| session.0))
}
