//! What the history of a sector says about one read, as input to the checks of the virtual disk.

use std::time::Duration;

/// A change that a read missed although it completed before the read began.
pub(in crate::targets::cluster) struct MissedChange {
    pub(in crate::targets::cluster) session: u64,
    pub(in crate::targets::cluster) began: Duration,
    /// Whether an earlier read had returned it.
    pub(in crate::targets::cluster) was_read: bool,
}

/// How a read's result relates to the history of one sector.
pub(in crate::targets::cluster) struct SectorRead {
    pub(in crate::targets::cluster) sector: u64,
    /// When the read began.
    pub(in crate::targets::cluster) began: Duration,
    /// The latest time at which a write of this value can have taken effect; `None` if the value
    /// was never written here.
    pub(in crate::targets::cluster) as_of: Option<Duration>,
    pub(in crate::targets::cluster) missing: Option<MissedChange>,
}
